// The page: it follows the cluster, and puts the sections together.
import { Component, h, render } from "./lib/preact.js";
import { follow, login, logout, migrate, Refusal, session } from "./client.js";
import { graphs } from "./graphs.js";
import { events, mounts, ports, problems, services } from "./lists.js";
import { nodeMap } from "./map.js";
import { bytes, hint, nameOf } from "./parts.js";
import { processDialog, Processes } from "./processes.js";

const period = 2000, maxProblems = 8;

/**
 * @typedef {object} State
 * @property {Feed} [feed]
 * @property {boolean} [lost] the node does not answer
 * @property {boolean} [paused]
 * @property {Placed} [picked] whose dialog is open
 * @property {{text: string, tone: string}} [news] what came of the last act
 */
/** @extends {Component<{}, State>} */
class App extends Component {
  /** Counts the calls of look, of which the last one goes on. */
  turn = 0;

  componentDidMount() {
    addEventListener("hashchange", () => this.enter());
    document.addEventListener("visibilitychange", () => this.look());
    this.enter();
  }

  async enter() {
    this.setState({ news: undefined });
    await login().catch((/** @type {Error} */ e) => this.tell(e.message, "bad"));
    this.forceUpdate(() => this.look());
  }

  async look() {
    for (const turn = ++this.turn; turn === this.turn && session() && !document.hidden && !this.state.paused;) {
      try {
        const feed = await follow(this.state.feed);
        if (turn === this.turn) this.setState({ feed, lost: false });
        document.title = `${feed.cluster.name} · ssi`;
      } catch (e) {
        if (turn !== this.turn) return;
        if (e instanceof Refusal && e.status === 401) return this.leave(e.message);
        this.setState({ lost: true });
      }
      await new Promise((wake) => setTimeout(wake, period));
    }
    this.forceUpdate(); // another tab may have logged out
  }

  /** @param {string} why */
  leave(why) {
    logout();
    this.setState({ feed: undefined, picked: undefined });
    this.tell(why, "warn");
  }

  /** @param {string} text @param {string} tone */
  tell(text, tone) {
    this.setState({ news: { text, tone } });
  }

  /** @param {Feed} feed @param {Placed} p @param {number} to */
  async move(feed, p, to) {
    const there = nameOf(feed, to);
    this.tell(`${p.pid} is migrating to ${there}.`, "warn");
    try {
      const made = await migrate(p, to), still = (made.frozen_us / 1000).toFixed(1);
      this.tell(`${p.pid} has moved to ${there}, with ${bytes(made.bytes)}; it was frozen for ${still} ms.`, "good");
    } catch (e) {
      this.tell(e instanceof Refusal ? e.message : `The node did not report whether ${p.pid} has moved.`, "bad");
    }
    this.look();
  }

  render() {
    const { feed, lost, news } = this.state, who = session();
    return [
      feed && who && this.header(feed, who),
      h("main", null,
        feed && who ? this.sections(feed, who) : h("div", { class: "box door" }, h("h1", null, "ssi"), who
          ? hint(lost ? "The node does not answer." : "Asking the nodes…")
          : h("p", null, "Run ", h("code", null, "ssi web login"), " on this node, and open the link that it prints.")),
        h("div", { role: "status" }, news && h("div", { class: `box note news ${news.tone}` },
          h("p", null, news.text), h("button", { onClick: () => this.setState({ news: undefined }) }, "Dismiss")))),
    ];
  }

  /** @param {Feed} feed @param {Session} who */
  header({ cluster }, who) {
    const nodes = cluster.nodes.filter((m) => m.role !== "witness"), { paused } = this.state;
    return h("header", { class: "row" },
      h("h1", null, cluster.name),
      hint(`${nodes.filter((m) => m.state === "UP").length} of ${nodes.length} nodes UP`, !who.moves && " · read-only"),
      h("nav", { class: "row" }, ["Processes", "History", "Services", "Mounts", "Ports", "Events"].map((title) =>
        h("a", { href: `#${title.toLowerCase()}` }, title))),
      h("div", { class: "row" },
        h("button", { onClick: () => this.setState({ paused: !paused }, () => this.look()) },
          paused ? "Resume" : "Pause"),
        h("button", { onClick: switchTheme }, "Theme"),
        h("button", { onClick: () => this.leave("You are logged out.") }, "Log out")));
  }

  /** @param {Feed} feed @param {Session} who */
  sections(feed, { moves }) {
    const { lost, picked } = this.state, wrong = problems(feed), more = wrong.splice(maxProblems).length;
    if (more) wrong.push(`Run ssi status to see ${more} more.`);
    if (lost) {
      const last = new Date(1000 * feed.now).toLocaleTimeString();
      wrong.unshift(`${nameOf(feed, feed.cluster.self)} does not answer. This is the cluster as of ${last}.`);
    }
    /** @param {Placed} p */
    const pick = (p) => this.setState({ picked: p });
    return [
      h("div", { "aria-live": "polite" }, wrong.length > 0 &&
        h("ul", { class: "box note bad", "aria-label": "Problems" }, wrong.map((text) => h("li", null, text)))),
      nodeMap({ feed, moves, pick, move: (p, to) => this.move(feed, p, to) }),
      h(Processes, { feed, pick }),
      graphs(feed),
      h("div", { class: "columns" }, h("div", null, services(feed), mounts(feed), ports(feed)), events(feed)),
      picked && processDialog(feed, picked, moves, (to) => {
        this.setState({ picked: undefined });
        if (to) this.move(feed, picked, to);
      }),
    ];
  }
}

/** Between that of the system and the other one. */
function switchTheme() {
  const { style } = document.documentElement;
  const other = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  style.colorScheme = style.colorScheme === other ? "" : other;
  localStorage.setItem("theme", style.colorScheme);
}

document.documentElement.style.colorScheme = localStorage.getItem("theme") ?? "";
render(h(App, null), document.body);
