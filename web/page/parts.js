// What several sections use.
import { h } from "./lib/preact.js";

/** @param {number} n */
export function bytes(n) {
  const power = Math.min(Math.floor(Math.log2(n || 1) / 10), 4);
  const value = n / 1024 ** power;
  return `${value.toFixed(power && value < 10 ? 1 : 0)}\u00a0${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {Member} m */
export const works = (m) => m.state === "UP" || m.state === "SHUTDOWN";

/** Whether processes can move there. @param {Member} m */
export const takes = (m) => m.state === "UP" && m.role !== "witness";

/** @param {Feed} feed @param {number} node */
export const nameOf = (feed, node) => feed.cluster.nodes.find((m) => m.node === node)?.name || `node ${node}`;

/** The card of a node that has died is of the past. @param {Feed} feed @param {Member} m */
export const cardOf = (feed, m) => (works(m) ? feed[`card/${m.node}`] : undefined);

/** @param {Card | undefined} card @param {number} node @returns {Placed[]} */
export const processesOf = (card, node) => (card?.processes ?? []).map((p) => ({ ...p, node }));

/** The class for the colour of a state. @param {string} state */
export const tone = (state) => (state === "UP" ? "good" : state === "DOWN" ? "bad" : "warn");

/** @param {string} title @param {...Child} content */
export const section = (title, ...content) =>
  h("section", { id: title.toLowerCase(), "aria-label": title }, h("h2", null, title), ...content);

/** What can be scrolled, also by keys. @param {string} label @param {Child} content */
export const scroller = (label, content) =>
  h("div", { class: "box scroller", role: "group", tabIndex: 0, "aria-label": label }, content);

/** @param {...Child} text */
export const hint = (...text) => h("p", { class: "hint" }, ...text);
