// The table of processes, and the dialog of one.
import { Component, h } from "./lib/preact.js";
import { migrate, search, userNames } from "./client.js";
import { bytes, cardOf, dialog, hint, nameOf, processesOf, scroller, section, takes, works } from "./parts.js";

const maxRows = 100, lookupInterval = 60000;

/** @type {[keyof Placed, string][]} */
const columns = [
  ["pid", "PID"], ["node", "Node"], ["uid", "User"], ["state", "State"], ["cpu", "CPU"], ["rss", "Memory"],
  ["command", "Command"],
];

/** @typedef {{order: keyof Placed, down: boolean, found?: Record<number, Card>}} State */
/** @extends {Component<View, State>} */
export class Processes extends Component {
  /** @type {State} */
  state = { order: "cpu", down: true };
  text = "";
  timer = 0;
  /** The PIDs of the rows. @type {number[]} */
  listed = [];
  /** @type {Record<number, string>} */
  users = {};
  /** When each UID was last looked up. @type {Record<number, number>} */
  asked = {};

  /** Fetches the missing user names. Until they arrive, the table shows numbers. @param {Placed[]} rows */
  async lookUp(rows) {
    const uids = [...new Set(rows.map((p) => p.uid))].filter((uid) =>
      !this.users[uid] && Date.now() - (this.asked[uid] ?? 0) > lookupInterval);
    if (uids.length === 0) return;
    for (const uid of uids) this.asked[uid] = Date.now();
    Object.assign(this.users, await userNames(uids).catch(() => undefined));
    this.forceUpdate();
  }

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
    const { feed } = this.props, { order, down, found } = this.state;
    const cards = feed.cluster.nodes.filter(works).map((m) => ({ m, card: found ? found[m.node] : cardOf(feed, m) }));
    const all = cards.flatMap(({ m, card }) => processesOf(card, m.node));
    const rows = this.rows(all), total = cards.reduce((sum, { card }) => sum + (card?.omitted ?? 0), all.length);
    this.lookUp(rows);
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
          const pid = h("button", { onClick: () => pick(this.props, p), "aria-label": `Process ${p.pid}` }, p.pid);
          const uid = this.users[p.uid] ?? p.uid;
          const cells = { ...p, pid, uid, node: nameOf(feed, p.node), cpu: `${p.cpu}%`, rss: bytes(p.rss) };
          return h("tr", { key: p.pid }, columns.map(([key]) => h("td", { class: key }, cells[key])));
        })))));
  }
}

/** @param {View} view @param {Placed} p @param {number} to */
export function move({ feed, act }, p, to) {
  const there = nameOf(feed, to);
  act(`${p.pid} is migrating to ${there}.`, async () => {
    const made = await migrate(p, to), still = (made.frozen_us / 1000).toFixed(1);
    return `${p.pid} has moved to ${there}, with ${bytes(made.bytes)}; it was frozen for ${still} ms.`;
  });
}

/** Opens the dialog of a process. @param {View} view @param {Placed} p */
export function pick(view, p) {
  const targets = view.feed.cluster.nodes.filter((m) => view.moves && takes(m) && m.node !== p.node);
  view.open(dialog(view, `Process ${p.pid} on ${nameOf(view.feed, p.node)}`, [
    h("p", { class: "command" }, p.command),
    hint(`UID ${p.uid} · ${p.cpu}% of a CPU · ${bytes(p.rss)}`),
    !view.moves && hint("To move it, run ssi web login as root."),
  ], targets.map((m) => [`Move to ${m.name}`, () => move(view, p, m.node)])));
}
