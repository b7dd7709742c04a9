// The nodes, with their processes as dots that can be dragged.
import { h } from "./lib/preact.js";
import { drainButton } from "./drain.js";
import { logsButton } from "./logs.js";
import {
  bar, bytes, cardOf, count, diskName, hint, processesOf, rootServer, section, takes, tone, usedShare,
} from "./parts.js";
import { problemsOf, worst } from "./problems.js";
import { move, pick } from "./processes.js";

const maxDots = 60;

/** @param {View} view */
export const nodeMap = (view) =>
  section("Nodes",
    hint("Each dot is a process; filled dots are busy.", view.moves && " Drag one to another node to move it."),
    h("div", { class: "map" }, view.feed.cluster.nodes.map((m) => node(view, m))));

/** @param {View} view @param {Member} m */
function node(view, m) {
  const card = cardOf(view.feed, m);
  const version = card?.version !== "unknown" && card?.version;
  const target = takes(m) ? m.node : undefined;
  const wrong = m.state === "UP" ? problemsOf(view.health, m.node) : [], current = view.feed.cluster.serving;
  const colour = worst(wrong) ?? (current ? tone(m.state) : "line5");
  const state = !current ? `was ${m.state}` : wrong.length ? `${m.state}, ${count(wrong.length, "problem")}` : m.state;
  return h("article", { key: m.node, class: `box node ${colour}`, "aria-label": m.name, "data-target": target },
    h("div", { class: "row" },
      h("h3", null, m.name), h("span", { class: "hint" }, `#${m.node}`), h("b", { class: "state" }, state),
      m.role !== "witness" && [logsButton(view, m.name, { node: m.node }), drainButton(view, m)]),
    h("p", { class: "row" },
      duties(view.feed, m).map((duty) => h("span", { class: "duty" }, duty)),
      h("span", { class: "hint" }, [m.role, m.addr, version].filter(Boolean).join(" · "))),
    !card || card.error ? hint(card?.error ?? m.cause) : [gauges(view, m, card), links(card), dots(view, m, card)]);
}

/** @param {Feed} feed @param {Member} m */
function duties(feed, m) {
  const { cluster, ports } = feed;
  return [
    cluster.init_node === m.node && "leader",
    rootServer(feed) === m.node && "root server",
    ...(ports.director === m.node ? ports.addresses ?? [] : []),
  ].filter(Boolean);
}

/** @param {View} view @param {Member} m @param {Card} card */
function gauges({ feed, health }, m, card) {
  const disks = health?.nodes[m.node]?.disks ?? [];
  const used = card.mem_total - card.mem_available, [fullest] = disks.toSorted((a, b) => usedShare(b) - usedShare(a));
  /** @param {string} name @param {number} share @param {string} text */
  const gauge = (name, share, text) => [h("dt", null, name), bar("dd", share, text)];
  return h("dl", null,
    gauge("Load", card.load / 100, `${card.load}% of ${count(card.cpus, "CPU")}`),
    gauge("Memory", used / card.mem_total, `${bytes(used)} of ${bytes(card.mem_total)}`),
    fullest && gauge("Disk", usedShare(fullest),
      `${Math.ceil(100 * usedShare(fullest))}% of ${diskName(feed, m, fullest)}`));
}

/** @param {Card} card */
const links = (card) =>
  h("p", { class: "row" }, card.links?.map((l) =>
    h("span", { class: `link ${l.state === "up" && !l.why ? "good" : "bad"}` },
      `${l.name} ${l.state}`, l.speed_mbit && `, ${l.speed_mbit / 1000} Gbit/s`)));

/**
 * Keyboards and screen readers have the table of processes instead.
 * @param {View} view @param {Member} m @param {Card} card
 */
function dots(view, m, card) {
  const all = processesOf(card, m.node);
  const shown = all.slice(0, maxDots).sort((a, b) => a.pid - b.pid);
  const more = all.length - shown.length + (card.omitted ?? 0);
  return h("div", { class: view.moves ? "dots movable" : "dots", "aria-hidden": true },
    shown.map((p) => h("i", {
      key: p.pid,
      class: p.cpu >= 10 ? "busy" : "",
      title: `${p.pid} ${p.command}`,
      /** @param {PointerEvent} e */
      onPointerDown: (e) => drag(e, view, p),
    })),
    more > 0 && h("span", { class: "hint" }, `+${more}`));
}

/**
 * Follows a mouse, pen or finger until it lets go. Without a way in between that is a click.
 * @param {PointerEvent} down @param {View} view @param {Placed} p
 */
function drag(down, view, p) {
  if (down.button !== 0) return;
  const edge = 60, slack = 6; // pixels
  const ghost = Object.assign(document.createElement("div"), { className: "ghost", textContent: p.command });
  const over = new AbortController(), until = { signal: over.signal };
  let at = down;
  /** @type {Element | null | undefined} */
  let target;
  const aim = () => {
    target?.removeAttribute("data-over");
    target = document.elementFromPoint(at.x, at.y)?.closest(`[data-target]:not([data-target="${p.node}"])`);
    target?.setAttribute("data-over", "");
  };
  const scroll = setInterval(() => {
    if (!ghost.isConnected) return;
    scrollBy(0, (Math.min(at.y - edge, 0) + Math.max(at.y + edge - innerHeight, 0)) / 3);
    aim();
  }, 16);
  const end = () => {
    over.abort();
    clearInterval(scroll);
    ghost.remove();
    target?.removeAttribute("data-over");
  };
  addEventListener("pointermove", (e) => {
    at = e;
    if (!view.moves || !ghost.isConnected && Math.hypot(e.x - down.x, e.y - down.y) < slack) return;
    document.body.append(ghost);
    ghost.style.translate = `${e.x}px ${e.y}px`;
    aim();
  }, until);
  addEventListener("pointerup", () => {
    if (target) move(view, p, Number(target.getAttribute("data-target")));
    // Not before the click, which would hit what is shown then.
    else if (!ghost.isConnected) down.target?.addEventListener("click", () => pick(view, p), { once: true });
    end();
  }, until);
  addEventListener("pointercancel", end, until);
  addEventListener("keydown", (e) => e.key === "Escape" && end(), until);
}
