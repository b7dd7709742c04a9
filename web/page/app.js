// The page: it follows the cluster, and puts the sections together.
import { Component, h, render } from "./lib/preact.js";
import { checkHealth, follow, login, logout, Refusal, session } from "./client.js";
import { graphs } from "./graphs.js";
import { disks, events, mounts, ports } from "./lists.js";
import { nodeMap } from "./map.js";
import { count, hint, nameOf } from "./parts.js";
import { problems, problemsOf } from "./problems.js";
import { Processes } from "./processes.js";
import { services } from "./services.js";

const period = 2000;

/**
 * @typedef {object} State
 * @property {Feed} [feed]
 * @property {Health} [health]
 * @property {boolean} [lost] the last request for the feed has failed
 * @property {boolean} [unchecked] the last request for the health report has failed
 * @property {boolean} [paused]
 * @property {Child} [dialog]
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

  componentDidUpdate() {
    const { feed, health } = this.state, { length } = problemsOf(health);
    document.title = [length && count(length, "problem"), feed?.cluster.name, "ssi"].filter(Boolean).join(" · ");
  }

  async enter() {
    this.setState({ news: undefined });
    await login().catch((/** @type {Error} */ e) => this.tell(e.message, "bad"));
    this.forceUpdate(() => this.look());
  }

  look() {
    this.turn++;
    this.poll(async () => ({ feed: await follow(this.state.feed), lost: false }), { lost: true });
    this.poll(async () => ({ health: await checkHealth(), unchecked: false }), { unchecked: true });
  }

  /** @param {() => Promise<State>} ask @param {State} failed */
  async poll(ask, failed) {
    for (const { turn } = this; turn === this.turn && session() && !document.hidden && !this.state.paused;) {
      try {
        const answer = await ask();
        if (turn === this.turn) this.setState(answer);
      } catch (e) {
        if (turn !== this.turn) return;
        if (e instanceof Refusal && e.status === 401) return this.leave(e.message);
        this.setState(failed);
      }
      await new Promise((wake) => setTimeout(wake, period));
    }
    this.forceUpdate(); // another tab may have logged out
  }

  /** @param {string} why */
  leave(why) {
    logout();
    this.setState({ feed: undefined, health: undefined, dialog: undefined });
    this.tell(why, "warn");
  }

  /** @param {string} text @param {string} tone */
  tell(text, tone) {
    this.setState({ news: { text, tone } });
  }

  /** @type {View["act"]} */
  async act(progress, action) {
    this.tell(progress, "warn");
    try {
      this.tell(await action(), "good");
    } catch (e) {
      this.tell(e instanceof Refusal ? e.message : `${progress} The node did not report the result.`, "bad");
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
  header(feed, who) {
    const { cluster } = feed;
    const nodes = cluster.nodes.filter((m) => m.role !== "witness"), { paused } = this.state;
    const up = `${nodes.filter((m) => m.state === "UP").length} of ${nodes.length} nodes UP`;
    return h("header", { class: "row" },
      h("h1", null, cluster.name),
      hint(cluster.serving ? up : "last known state", ` · this is ${nameOf(feed, cluster.self)}`,
        paused && " · paused", !who.moves && " · read-only"),
      h("nav", { class: "row" }, ["Services", "Processes", "History", "Disks", "Mounts", "Ports", "Events"].map((title) =>
        h("a", { href: `#${title.toLowerCase()}` }, title))),
      h("div", { class: "row" },
        h("button", { onClick: () => this.setState({ paused: !paused }, () => this.look()) },
          paused ? "Resume" : "Pause"),
        h("button", { onClick: switchTheme }, "Theme"),
        h("button", { onClick: () => this.leave("You are logged out.") }, "Log out")));
  }

  /** @param {Feed} feed @param {Session} who */
  sections(feed, { moves }) {
    const { health, lost, unchecked, dialog } = this.state;
    const self = nameOf(feed, feed.cluster.self), last = new Date(1000 * feed.now).toLocaleTimeString();
    const outdated = lost ? `${self} does not answer. This is the cluster as of ${last}.`
      : unchecked ? `${self} could not check the cluster's health.` : undefined;
    /** @type {View} */
    const view = { feed, health, moves, open: (dialog) => this.setState({ dialog }), act: this.act.bind(this) };
    return [
      problems(health, outdated),
      nodeMap(view),
      services(view),
      h(Processes, view),
      graphs(feed),
      h("div", { class: "columns" }, h("div", null, disks(view), mounts(feed), ports(feed)), events(feed)),
      dialog,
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
