// Load and memory in the last hour.
import { h } from "./lib/preact.js";
import { hint, section } from "./parts.js";

const hour = 3600, colours = 6;

/** @param {Feed} feed */
export const graphs = (feed) =>
  section("History", h("div", { class: "columns" }, graph(feed, "load", "Load"), graph(feed, "memory", "Memory in use")));

/** @param {Feed} feed @param {"load" | "memory"} key @param {string} title */
function graph(feed, key, title) {
  const all = feed.cluster.nodes.flatMap((m) => {
    const s = feed[`history/${m.node}`], values = s?.[key];
    return s && values ? [{ m, s, values, peak: Math.max(...values) }] : [];
  });
  const lines = all.toSorted((a, b) => b.peak - a.peak).slice(0, colours).sort((a, b) => a.m.node - b.m.node);
  const top = 100 * Math.ceil(Math.max(1, ...lines.map((l) => l.peak)) / 100);
  /** A gap lifts the pen. @param {Samples} s @param {number[]} values */
  const path = (s, values) => values.map((v, i) => {
    const point = `${hour + s.end - feed.now - (values.length - 1 - i) * s.step} ${top - v}`;
    return v < 0 ? "" : (values[i - 1] ?? -1) < 0 ? `M${point}h1` : `L${point}`;
  }).join("");
  /** @param {string} name @param {string[]} marks */
  const axis = (name, marks) =>
    h("div", { class: `hint ${name}`, "aria-hidden": true }, marks.map((mark) => h("span", null, mark)));
  return h("figure", { class: "box" },
    h("figcaption", null, title, all.length > colours && hint(`The ${colours} nodes with the highest peaks`)),
    axis("y", [`${top}%`, `${top / 2}%`, "0"]),
    h("svg", { viewBox: `0 0 ${hour} ${top}`, preserveAspectRatio: "none", "aria-hidden": true },
      h("path", { class: "grid", d: `M0 0H${hour}M0 ${top / 2}H${hour}M0 ${top}H${hour}` }),
      lines.map((l, i) => h("path", { class: `line${i}`, d: path(l.s, l.values) }))),
    axis("x", ["an hour ago", "30 min", "now"]),
    h("ul", { class: "row" }, lines.map((l, i) =>
      h("li", { class: `link line${i}` }, `${l.m.name} ${l.values.at(-1)}%, peak ${l.peak}%`))));
}
