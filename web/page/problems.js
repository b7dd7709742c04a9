// The findings of the health model. The page has no rules of its own.
import { h } from "./lib/preact.js";
import { count, hint } from "./parts.js";

const maxShown = 6, tones = { critical: "bad", warning: "warn", notice: "line5" };

/** The problems of a node, or all. @param {Health | undefined} health @param {number} [node] */
export const problemsOf = (health, node) =>
  health?.findings.filter((f) => f.level !== "notice" && (!node || f.node === node)) ?? [];

/** The colour of the first and worst finding. @param {Finding[]} findings */
export const worst = ([first]) => first && tones[first.level];

/** Shows `commands` as code. @param {string} text */
const withCode = (text) => text.split("`").map((part, i) => (i % 2 ? h("code", null, part) : part));

/** @param {string} label @param {Finding[]} findings */
const list = (label, findings) => findings.length > 0 &&
  h("ul", { "aria-label": label }, findings.map((f) =>
    h("li", { class: tones[f.level] },
      h("b", { class: "level" }, f.level), h("div", null, withCode(f.what), f.todo && hint(withCode(f.todo))))));

/** @param {string} noun @param {Finding[]} findings */
const folded = (noun, findings) => findings.length > 0 &&
  h("details", null, h("summary", { class: "hint" }, count(findings.length, noun)), list(`${noun}s`, findings));

/** @param {Health | undefined} health @param {string | undefined} outdated why the page is not current */
export function problems(health, outdated) {
  const all = problemsOf(health), tone = outdated ? "bad" : worst(all) ?? (health ? "good" : "line5");
  const title = !health ? "Checking the cluster…" : all.length ? count(all.length, "problem") : "Nothing is wrong";
  return h("section", { id: "health", class: `box note ${tone}`, "aria-label": "Health" },
    h("h2", { "aria-live": "polite" }, outdated ?? title),
    list("Problems", all.slice(0, maxShown)),
    folded("more problem", all.slice(maxShown)),
    folded("notice", health?.findings.filter((f) => f.level === "notice") ?? []));
}
