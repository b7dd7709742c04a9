// The table of processes, and the dialog of one.
import { Component, h } from "./lib/preact.js";
import { search } from "./client.js";
import { bytes, cardOf, hint, nameOf, processesOf, scroller, section, takes, works } from "./parts.js";

const maxRows = 100;

/** @type {[keyof Placed, string][]} */
const columns = [
  ["pid", "PID"], ["node", "Node"], ["uid", "UID"], ["state", "State"], ["cpu", "CPU"], ["rss", "Memory"],
  ["command", "Command"],
];

/** @typedef {{order: keyof Placed, down: boolean, found?: Record<number, Card>}} State */
/** @extends {Component<{feed: Feed, pick: (p: Placed) => void}, State>} */
export class Processes extends Component {
  /** @type {State} */
  state = { order: "cpu", down: true };
  text = "";
  timer = 0;
  /** The PIDs of the rows. @type {number[]} */
  listed = [];

  /** The nodes search, for their cards have only the busiest. @param {string} text */
  find(text, pause = 250) {
    this.text = text;
    clearTimeout(this.timer);
    if (!text) return this.setState({ found: undefined });
    this.timer = setTimeout(async () => {
      const found = document.hidden ? undefined : await search(text).catch(() => undefined); // the page tells why
      if (text !== this.text) return;
      if (found) this.setState({ found });
      this.find(text, Math.max(2000, 120 * this.props.feed.cluster.nodes.length));
    }, pause);
  }

  componentWillUnmount() {
    this.find("");
  }

  /** Rows keep their places while a hand is on one. @param {Placed[]} all */
  rows(all) {
    const { order, down } = this.state;
    const held = document.querySelector("#processes tbody :is(button:hover, :focus-visible)");
    const places = new Map(held ? this.listed.map((pid, i) => [pid, i]) : []);
    /** @param {Placed} p */
    const place = (p) => places.get(p.pid) ?? maxRows;
    all.sort((a, b) =>
      place(a) - place(b) || (a[order] === b[order] ? a.pid - b.pid : a[order] < b[order] === down ? 1 : -1));
    const rows = all.slice(0, maxRows);
    this.listed = rows.map((p) => p.pid);
    return rows;
  }

  render() {
    const { feed, pick } = this.props, { order, down, found } = this.state;
    const cards = feed.cluster.nodes.filter(works).map((m) => ({ m, card: found ? found[m.node] : cardOf(feed, m) }));
    const all = cards.flatMap(({ m, card }) => processesOf(card, m.node));
    const rows = this.rows(all), total = cards.reduce((sum, { card }) => sum + (card?.omitted ?? 0), all.length);
    return section("Processes",
      h("div", { class: "row" },
        h("input", {
          type: "search", placeholder: "PID or command", "aria-label": "Find processes", maxLength: 200,
          onInput: (e) => this.find(e.currentTarget.value.trim()),
        }),
        hint(`${rows.length} of ${total}`)),
      scroller("Table of processes", h("table", null,
        h("thead", null, h("tr", null, columns.map(([key, title]) =>
          h("th", { class: key, "aria-sort": key !== order ? undefined : down ? "descending" : "ascending" },
            h("button", {
              onClick: () => this.setState({ order: key, down: key === order ? !down : key === "cpu" || key === "rss" }),
            }, title))))),
        h("tbody", null, rows.map((p) => {
          const pid = h("button", { onClick: () => pick(p), "aria-label": `Process ${p.pid}` }, p.pid);
          const cells = { ...p, pid, node: nameOf(feed, p.node), cpu: `${p.cpu}%`, rss: bytes(p.rss) };
          return h("tr", { key: p.pid }, columns.map(([key]) => h("td", { class: key }, cells[key])));
        })))));
  }
}

/** @param {Element | null} dialog */
function show(dialog) {
  queueMicrotask(() => dialog instanceof HTMLDialogElement && dialog.showModal());
}

/**
 * @param {Feed} feed @param {Placed} p @param {boolean} moves
 * @param {(to: number) => void} done gets the node that was chosen, or 0
 */
export function processDialog(feed, p, moves, done) {
  /** @param {Event} e */
  const onClose = (e) => done(Number(/** @type {HTMLDialogElement} */ (e.target).returnValue));
  return h("dialog", { ref: show, class: "box", "aria-labelledby": "picked", onClose },
    h("h2", { id: "picked" }, `Process ${p.pid} on ${nameOf(feed, p.node)}`),
    h("p", { class: "command" }, p.command),
    hint(`UID ${p.uid} · ${p.cpu}% of a CPU · ${bytes(p.rss)}`),
    h("form", { method: "dialog", class: "row" },
      h("button", null, "Close"),
      moves
        ? feed.cluster.nodes.filter((m) => takes(m) && m.node !== p.node).map((m) =>
          h("button", { key: m.node, value: m.node }, `Move to ${m.name}`))
        : hint("To move it, run ssi web login as root.")));
}
