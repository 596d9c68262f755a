// The stored variables of a stack that follows a repository. The page sends values, and never receives one.

import { button, perform } from "../actions.js";
import { card, Listing, loading, mono, muted, none } from "../components.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { poll } from "../store.js";

const INTERVAL = 30_000;
const EFFECT = "The running commit is then deployed again.";
const TEXT = { autocomplete: "off", autocapitalize: "none", spellcheck: "false" };

/** Return a function that renders the variables. They are first loaded when it is called. */
export function stackVariables(stack, signal) {
  const base = `stacks/${encodeURIComponent(stack)}/variables`;
  const listing = new Listing("variables");
  let changes = 0;
  let result = null;
  const change = (verb, body, message) => perform(`${base}/${verb}`, body, message).then(() => (changes += 1));

  function set({ name, path } = { path: "" }) {
    openDialog({
      title: name ? `Change ${name}` : "Add a variable",
      verb: "Save",
      body: () => [
        !name && h("label.field.wide", "Name", h("input", { name: "variable", required: true, ...TEXT })),
        h("label.field.wide", "Value", h("textarea", { name: "content", rows: 2, ...TEXT })),
        h("p", `The value is not shown again. ${EFFECT}`),
      ],
      submit({ elements: { variable, content } }) {
        const body = { name: name ?? variable.value.trim(), path, value: content.value };
        return change("set", body, `Saved ${body.name}`);
      },
    });
  }

  function remove({ name, path }) {
    openDialog({
      title: `Remove ${name}?`,
      verb: "Remove",
      danger: true,
      body: () => h("p", `Its value cannot be brought back. ${EFFECT}`),
      submit: () => change("remove", { name, path }, `Removed ${name}`),
    });
  }

  const actions = (row) =>
    h(
      "div.actions",
      button("Change", () => set(row)),
      button("Remove", () => remove(row)),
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
    result ??= poll(base, signal, { interval: INTERVAL, version: () => changes });
    const content = result.data ? listing.table(result.data.variables, options) : loading(result.error);
    return card(
      "Variables",
      button("Add a variable", () => set()),
      content,
    );
  };
}
