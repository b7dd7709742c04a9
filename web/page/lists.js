// Disks, mounts, ports and events.
import { h } from "./lib/preact.js";
import { bar, bytes, diskName, nameOf, scroller, section, table, tone, usedShare } from "./parts.js";

/** The fullest come first. @param {View} view */
export function disks({ feed, health }) {
  const all = feed.cluster.nodes.flatMap((m) => health?.nodes[m.node]?.disks?.map((d) =>
    ({ m, d, percent: Math.ceil(100 * usedShare(d)) })) ?? []);
  const rows = all.sort((a, b) => b.percent - a.percent).map(({ m, d, percent }) =>
    [m.name, diskName(feed, m, d),
      bar("div", percent / 100, `${percent}% of ${bytes(d.bytes)}`), bytes(d.free_bytes)]);
  return table("Disks", ["Node", "Directory", "Used", "Free"], rows, "No node has reported its disks.");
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
export function events(feed) {
  const verbs = { failed: "failed on", left: "left", placed: "was placed on" };
  const all = [
    ...(feed.events ?? []).map((e) =>
      ({ ...e, tone: e.to ? tone(e.to) : "line0", text: `${nameOf(feed, e.node)} is ${e.to ?? "the leader"}` })),
    ...(feed.service_events ?? []).map(({ time, service, kind, node, cause, count = 0 }) => ({
      time, tone: kind === "failed" ? "bad" : "line0", cause: cause?.replace(/^failed /, ""),
      text: `${service} ${verbs[kind]} ${nameOf(feed, node)}${count > 1 ? `, ${count} times so far` : ""}`,
    })),
  ].sort((a, b) => Date.parse(a.time) - Date.parse(b.time)).reverse();
  return section("Events", scroller("Time line", h("ol", null, all.map((e) =>
    h("li", { class: e.tone },
      h("time", { class: "hint", dateTime: e.time }, moments.format(new Date(e.time))),
      h("b", null, e.text), " ", e.cause)))));
}
