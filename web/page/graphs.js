// Load and memory for up to an hour. Both axes fit the samples.
import { h } from "./lib/preact.js";
import { hint, section, works } from "./parts.js";

const colours = 6, spans = [2, 4, 6, 10, 20, 30, 40, 60]; // minutes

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
  const peak = Math.max(1, ...lines.map((l) => l.peak)), unit = peak > 100 ? 50 : 10;
  const top = peak === 100 ? 100 : unit * (Math.floor(peak / unit) + 1);
  const oldest = Math.max(0, ...lines.map((l) => feed.now - l.s.end + (l.values.length - 1) * l.s.step));
  const minutes = spans.find((span) => 60 * span >= oldest) ?? 60, width = 60 * minutes;
  /** A gap lifts the pen. @param {Samples} s @param {number[]} values */
  const path = (s, values) => values.map((v, i) => {
    const point = `${width + s.end - feed.now - (values.length - 1 - i) * s.step} ${top - v}`;
    return v < 0 ? "" : (values[i - 1] ?? -1) < 0 ? `M${point}h1` : `L${point}`;
  }).join("");
  /** @param {string} name @param {string[]} marks */
  const axis = (name, marks) =>
    h("div", { class: `hint ${name}`, "aria-hidden": true }, marks.map((mark) => h("span", null, mark)));
  return h("figure", { class: "box" },
    h("figcaption", null, title, all.length > colours && hint(`The ${colours} nodes with the highest peaks`)),
    axis("y", [`${top}%`, `${top / 2}%`, "0"]),
    h("svg", { viewBox: `0 0 ${width} ${top}`, preserveAspectRatio: "none", "aria-hidden": true },
      h("path", { class: "grid", d: `M0 0H${width}M0 ${top / 2}H${width}M0 ${top}H${width}` }),
      lines.map((l, i) => h("path", { class: `line${i}`, d: path(l.s, l.values) }))),
    axis("x", [`${minutes} min ago`, `${minutes / 2} min`, "now"]),
    h("ul", { class: "row" }, lines.map((l, i) =>
      h("li", { class: `link line${i}` }, l.m.name, works(l.m) && ` ${l.values.at(-1)}%`, `, peak ${l.peak}%`))));
}
