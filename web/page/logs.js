// The journal of a node or a service.
import { Component, h } from "./lib/preact.js";
import { command } from "./client.js";
import { dialog, hint } from "./parts.js";

/** @param {View} view @param {string} name @param {Target} target */
export const logsButton = (view, name, target) => view.moves && h("button", {
  class: "small", "aria-label": `Logs of ${name}`,
  onClick: () => view.open(dialog(view, `Logs of ${name}`, h(Logs, target))),
}, "Logs");

/** @typedef {{text?: string}} State */
/** @extends {Component<Target, State>} */
class Logs extends Component {
  componentDidMount() {
    this.load();
  }

  async load() {
    this.setState({ text: undefined });
    const text = await command("logs", this.props).then((r) => r.output, (/** @type {Error} */ e) => e.message);
    this.setState({ text: text || "The journal has no entries." }, () => {
      const pre = document.querySelector("dialog pre");
      pre?.scrollTo(0, pre.scrollHeight);
    });
  }

  render() {
    return [
      h("div", { class: "row" },
        h("button", { class: "small", onClick: () => this.load() }, "Refresh"),
        hint("The last 200 entries, in the cluster's time zone")),
      h("pre", { class: "box", tabIndex: 0 }, this.state.text ?? "Reading the journal…"),
    ];
  }
}
