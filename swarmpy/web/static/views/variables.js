// The stored variables of a stack that follows a repository. The page sends values, and never receives one.

import { button, perform } from "../actions.js";
import { card, Listing, loading, mono, muted, none, notice } from "../components.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { capitalize } from "../format.js";
import { load, poll, refresh } from "../store.js";

const INTERVAL = 30_000;
const EFFECT = "The running commit is then deployed again.";
const TEXT = { autocomplete: "off", autocapitalize: "none", spellcheck: "false" };

/**
 * Return a function that renders the variables. They are first loaded when it is called. `failure()` returns the
 * problem of values that have failed and are still stored, if there is one.
 */
export function stackVariables(stack, signal, { history, latest }, failure) {
  const base = `stacks/${encodeURIComponent(stack)}/variables`;
  const listing = new Listing("variables");
  let changes = 0;
  let result = null;
  const version = () => [changes, latest()?.number, latest()?.state].join(); // a rollback changes them too
  const change = (verb, body, message) => perform(`${base}/${verb}`, body, message).then(() => (changes += 1));

  const isOwn = () => !history.data.follow.preview_of; // a preview has no variables of its own
  const failureNotice = () => failure() && notice("warn", capitalize(failure().detail), ".");

  function set({ name, path } = { path: "" }) {
    const stored = load(base); // someone else may have added the name since the list was loaded
    const typed = { variable: name ?? "", content: "" };
    const oninput = ({ target }) => {
      typed[target.name] = target.value;
      refresh();
    };
    /** Return the statement that the user must confirm if saving would unexpectedly destroy a stored value, or "". */
    function question() {
      const given = typed.variable.trim();
      if (!stored.data?.variables.some((row) => row.name === given && row.path === path)) return "";
      if (!typed.content.trim()) return `Replace the value of ${given} with an empty one`;
      return name ? "" : `${given} exists already. Replace its value`;
    }
    const consent = (key) => key && h("label.consent", { key }, h("input", { type: "checkbox", required: true }), key);
    openDialog({
      title: name ? `Change ${name}` : "Add a variable",
      verb: "Save",
      body: () => [
        !name && h("label.field.wide", "Name", h("input", { name: "variable", required: true, oninput, ...TEXT })),
        h("label.field.wide", "Value", h("textarea", { name: "content", rows: 2, oninput, ...TEXT })),
        h("p", `The value is not shown again. ${EFFECT}`),
        failureNotice(),
        stored.error && notice("bad", capitalize(stored.error)),
        consent(question()),
      ],
      isReady: () => Boolean(stored.data),
      submit() {
        const body = { name: typed.variable.trim(), path, value: typed.content };
        return change("set", body, `Saved ${body.name}`);
      },
    });
  }

  function remove({ name, path }) {
    openDialog({
      title: `Remove ${name}?`,
      verb: "Remove",
      danger: true,
      body: () => [h("p", `Its value is deleted. ${EFFECT}`), failureNotice()],
      submit: () => change("remove", { name, path }, `Removed ${name}`),
    });
  }

  const actions = (row) =>
    h(
      "div.actions",
      button(stack, "Change", () => set(row), isOwn()),
      button(stack, "Remove", () => remove(row), isOwn()),
    );
  const columns = [
    { title: "Name", cell: (row) => mono(row.name), sort: (row) => row.name },
    { title: "File", cell: (row) => (row.path ? muted(row.path) : none()) },
    { title: "Actions", cell: actions },
  ];
  const options = {
    columns,
    key: (row) => `${row.path} ${row.name}`,
    whenEmpty: h("p.padded", muted("None is stored.")),
  };
  return () => {
    result ??= poll(base, signal, { interval: INTERVAL, version });
    const content = result.data ? listing.table(result.data.variables, options) : loading(result.error);
    return card(
      "Variables",
      button(stack, "Add a variable", () => set(), isOwn()),
      content,
    );
  };
}
