// The button that drains a node, or lets it take work again.
import { h } from "./lib/preact.js";
import { command } from "./client.js";
import { dialog, hint } from "./parts.js";

/** The action for each state of a node: verb, progress and effect. @type {Record<string, [string, string, string]>} */
const actions = {
  UP: ["Drain", "is being drained", "Its jobs move to other nodes, and its services restart there."],
  SHUTDOWN: ["Undrain", "is getting its jobs back", "It takes work again, and the jobs that began there return."],
};

/** @param {View} view @param {Member} m */
export function drainButton(view, m) {
  const action = actions[m.state];
  if (!view.moves || !action) return null;
  const [verb, progress, effect] = action, title = `${verb} ${m.name}`;
  const run = () => view.act(`${m.name} ${progress}.`, async () =>
    (await command(m.state === "UP" ? "drain" : "undrain", { node: m.node })).output.split("\n").at(-1) ?? "");
  return h("button", {
    class: "small", "aria-label": title, onClick: () => view.open(dialog(view, title, hint(effect), [[verb, run]])),
  }, verb);
}
