// The services that are placed or have failed, and their actions.
import { h } from "./lib/preact.js";
import { command } from "./client.js";
import { logsButton } from "./logs.js";
import { count, dialog, hint, nameOf, table, takes } from "./parts.js";

const maxNames = 3;

/** The word and colour for each of systemd's states. @type {Record<string, [string, string]>} */
const states = {
  active: ["running", "good"], failed: ["failed", "bad"], inactive: ["stopped", "line5"],
  activating: ["starting", "warn"], deactivating: ["stopping", "warn"],
};

/** @param {View} view */
export function services(view) {
  const { units, held, failures = [] } = view.feed.services;
  const where = new Map(Object.keys(units ?? {}).map((name) =>
    [name, (held?.[name] ?? []).toSorted((a, b) => a - b)]));
  where.delete("@others");
  for (const [node, details] of Object.entries(view.health?.nodes ?? {})) {
    for (const { name } of details.services ?? []) {
      if (!units?.[name]) where.set(name, [...where.get(name) ?? [], Number(node)]);
    }
  }
  const rows = [...where].map(([name, nodes]) => [
    h("b", null, name), state(view, name, nodes), placement(view.feed, name), units?.[name]?.address ?? "–",
    failures.reduce((sum, f) => sum + (f.service === name ? f.count : 0), 0),
    ...(view.moves ? [actions(view, name, nodes)] : []),
  ]);
  const heads = ["Service", "State", "Placement", "Address", "Failures", ...(view.moves ? ["Actions"] : [])];
  return table("Services", heads, rows, "No service has a placement. Set one with: ssi service place SERVICE any");
}

/** @param {Feed} feed @param {string} name */
function placement(feed, name) {
  const place = feed.services.units?.[name]?.place ?? "none";
  const words = { any: "any node", every: "every node", init: "the leader", here: "the root server" };
  return Number(place) ? `only ${nameOf(feed, Number(place))}` : new Map(Object.entries(words)).get(place) ?? place;
}

/** @param {Feed} feed @param {number[]} nodes */
const names = (feed, nodes) =>
  nodes.length > maxNames ? count(nodes.length, "node") : nodes.map((n) => nameOf(feed, n)).join(", ");

/** @param {View} view @param {string} name @param {number[]} nodes */
function state({ feed, health }, name, nodes) {
  if (nodes.length === 0) return h("b", { class: "state bad" }, "runs nowhere");
  /** @param {number} node */
  const stateOn = (node) => {
    const known = health?.nodes[node]?.services, status = known?.find((s) => s.name === name);
    return !known ? "unknown" : status?.exited ? "exited" : status?.active ?? "inactive";
  };
  return [...new Set(nodes.map(stateOn))].map((active) => {
    const [word, tone] = states[active] ?? [active, "warn"];
    return h("div", null,
      h("b", { class: `state ${tone}` }, word), ` on ${names(feed, nodes.filter((n) => stateOn(n) === active))}`);
  });
}

/** @param {View} view @param {string} service @param {number[]} nodes */
function actions(view, service, nodes) {
  const { feed } = view, movable = ["any", "any=1", "init"].includes(feed.services.units?.[service]?.place ?? "");
  const targets = feed.cluster.nodes.filter((m) =>
    movable && takes(m) && feed.services.nodes?.includes(m.node) && !nodes.includes(m.node));
  // A service without a placement is listed only with the nodes where it has failed.
  const all = Boolean(feed.services.units?.[service]);
  const restart = () => view.act(`${service} is restarting.`, async () => {
    let output = "";
    for (const node of all ? nodes.slice(0, 1) : nodes) {
      output += (await command("restart", { service, node, all })).output;
    }
    return output || `${service} was restarted.`;
  });
  /** @param {Member} m */
  const move = (m) => view.act(`${service} is moving to ${m.name}.`, async () =>
    (await command("move", { service, node: m.node })).output.split("\n").at(-1) ?? "");
  /** @param {string} verb @param {string} effect @param {[string, () => void][]} choices */
  const button = (verb, effect, choices) => h("button", {
    class: "small", "aria-label": `${verb} ${service}`,
    onClick: () => view.open(dialog(view, `${verb} ${service}`, hint(effect), choices)),
  }, verb);
  return h("div", { class: "row" },
    logsButton(view, service, { service }),
    nodes.length > 0 && button("Restart", "Its clients lose their connections.", [["Restart", restart]]),
    targets.length > 0 && button("Move", "It stops, and then starts on the other node.",
      targets.map((m) => [`Move to ${m.name}`, () => move(m)])));
}
