// Problems, services, mounts, ports and events.
import { h } from "./lib/preact.js";
import { cardOf, hint, nameOf, scroller, section, tone, works } from "./parts.js";

/** What somebody should look at. @param {Feed} feed @returns {string[]} */
export function problems(feed) {
  const { cluster } = feed;
  return [
    cluster.serving ? [] : `${nameOf(feed, cluster.self)}, which serves this page, is fenced: ${cluster.cause}`,
    cluster.advice ?? (cluster.quorum ? [] : "The cluster has no quorum."),
    cluster.nodes.flatMap((m) => {
      const card = cardOf(feed, m);
      return [
        works(m) ? [] : `${m.name} is ${m.state}: ${m.cause}`,
        card?.links?.filter((l) => l.state !== "up" || l.why).map((l) => `${m.name}: ${l.name}: ${l.why ?? l.state}`),
        card?.problems?.map((p) => `${m.name}: ${p.wrong}${p.todo ? `; ${p.todo}` : ""}`),
      ].flatMap((some) => some ?? []);
    }),
  ].flat();
}

/** @param {string} title @param {string[]} heads @param {Child[][]} rows @param {string} none */
const table = (title, heads, rows, none) =>
  section(title, rows.length === 0 ? hint(none) : scroller(`Table of ${title.toLowerCase()}`, h("table", null,
    h("thead", null, h("tr", null, heads.map((head) => h("th", null, head)))),
    h("tbody", null, rows.map((row) => h("tr", null, row.map((cell) => h("td", null, cell))))))));

/** @param {Feed} feed */
export function services(feed) {
  const { units, held, started } = feed.services;
  const label = (/** @type {string} */ name) => name === "@others" ? "(all others)" : name;
  const rows = Object.entries(units ?? {}).map(([name, unit]) => [label(name), unit.place, held?.[name]?.map((n) => {
    const failure = started?.[name]?.[n];
    return nameOf(feed, n) + (failure ? ` (failed: ${failure})` : "");
  }).join(", ") || "no node", unit.address]);
  return table("Services", ["Service", "Place", "Is on", "Address"], rows, "No service has a placement.");
}

/** @param {Feed} feed */
export function mounts(feed) {
  const { root, mounts = [], mirrors = [] } = feed.storage;
  const rows = mounts.map((f) => {
    const mirror = mirrors.find((m) => m.dir === f.dir), cfs = f.kind === "fuse.cfs";
    const behind = mirror?.legs.find((leg) => leg.failed || leg.node === mirror.outdated);
    const state = behind && (behind.failed ? "has failed" : mirror?.resync ? `is ${mirror.resync}% in sync` : "is outdated");
    const takeover = behind ? `no: the disk of ${nameOf(feed, behind.node)} ${state}` : f.shared?.tenure ? "yes" : "no";
    return cfs ? [f.dir, "cfs", nameOf(feed, f.node), takeover] : [f.dir, f.kind, f.source, ""];
  });
  if (root && !mounts.some((f) => f.dir === "/")) {
    const kind = root.cfs ? "cfs" : root.ceph ? "ceph" : root.device ? "gfs2" : "nfs";
    const from = root.outside ? root.device ?? root.hosts?.join(", ") ?? "" : nameOf(feed, root.node);
    rows.unshift(["/", kind, from, root.outside ? "" : "no"]);
  }
  return table("Mounts", ["Directory", "Kind", "From", "Takeover"], rows, "Each node has its own mounts.");
}

/** @param {Feed} feed */
export function ports(feed) {
  const servers = feed.ports.servers ?? [];
  const unserved = (feed.ports.registered ?? []).filter((r) =>
    !servers.some((s) => s.proto === r.proto && s.port >= r.first && s.port <= r.last));
  return table("Ports", ["Port", "Listens on", "Weight", "Connections"], [
    ...servers.map((s) => [`${s.port}/${s.proto}`, nameOf(feed, s.node), s.failing ? "failing" : s.weight, s.active]),
    ...unserved.map((r) => [`${r.first}${r.last > r.first ? `-${r.last}` : ""}/${r.proto}`, "no node", "", ""]),
  ], "No port is registered.");
}

const moments = new Intl.DateTimeFormat(undefined, { dateStyle: "short", timeStyle: "medium" });

/** @param {Feed} feed */
export const events = (feed) =>
  section("Events", scroller("Time line", h("ol", null, feed.events?.toReversed().map((e) =>
    h("li", { key: e.transition, class: e.to ? tone(e.to) : "line0" },
      h("time", { class: "hint", dateTime: e.time }, moments.format(new Date(e.time))),
      h("b", null, `${nameOf(feed, e.node)} ${e.to ? `is ${e.to}` : "is the leader"}`), " ", e.cause)))));
