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

/** @param {string} title @param {string[]} heads @param {Child[][]} rows @param {string} none */
export const table = (title, heads, rows, none) =>
  section(title, rows.length === 0 ? hint(none) : scroller(`Table of ${title.toLowerCase()}`, h("table", null,
    h("thead", null, h("tr", null, heads.map((head) => h("th", null, head)))),
    h("tbody", null, rows.map((row) => h("tr", null, row.map((cell) => h("td", null, cell))))))));

/** @param {number} n @param {string} noun */
export const count = (n, noun) => `${n} ${noun}${n === 1 ? "" : "s"}`;

/** @param {Disk} d */
export const usedShare = (d) => 1 - d.free_bytes / (d.bytes || 1);

/** The node that serves the shared root, if any. @param {Feed} feed */
export const rootServer = ({ storage }) =>
  (storage.mounts?.find((f) => f.dir === "/") ?? (storage.root?.outside ? undefined : storage.root))?.node;

/** Tells a machine's own root from the shared one. @param {Feed} feed @param {Member} m @param {Disk} d */
export const diskName = (feed, m, d) =>
  d.dir === "/" && feed.storage.root && rootServer(feed) !== m.node ? "/ (local)" : d.dir;

/** A text above a bar. @param {string} tag @param {number} share @param {string} text */
export const bar = (tag, share, text) =>
  h(tag, { class: share > 0.9 ? "bar high" : "bar", style: { "--share": `${100 * share}%` } }, text);

/** @param {Element | null} element */
function show(element) {
  queueMicrotask(() => element instanceof HTMLDialogElement && element.showModal());
}

/**
 * A modal dialog. Each choice is a button that closes it.
 * @param {View} view @param {string} title @param {Child} content @param {[string, () => void][]} choices
 */
export const dialog = (view, title, content, choices = []) =>
  h("dialog", { key: title, ref: show, class: "box", "aria-label": title, onClose: () => view.open() },
    h("h2", null, title), content,
    h("form", { method: "dialog", class: "row" },
      h("button", null, "Close"), choices.map(([label, onClick]) => h("button", { onClick }, label))));
