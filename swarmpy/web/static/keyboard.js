// Keyboard shortcuts.

import { facts } from "./components.js";
import { openDialog } from "./dialog.js";
import { h } from "./dom.js";

const SIBLINGS = { ArrowLeft: "previousElementSibling", ArrowRight: "nextElementSibling" };

export function showShortcuts(sections) {
  const row = (text, ...keys) => [text, keys.map((key) => h("kbd", key))];
  openDialog({
    title: "Keyboard shortcuts",
    body: () =>
      facts([
        ...sections.map((section) => row(section.title, "g", section.key)),
        row("Filter", "/"),
        row("Next, previous row", "j", "k"),
        row("Along a chart or tasks", "←", "→"),
        row("Open the row", "Enter"),
        row("Close, clear", "Esc"),
      ]),
  });
}

function moveFocus(step) {
  const items = [...document.querySelectorAll("main [data-item]")];
  const index = items.indexOf(document.activeElement.closest("[data-item]"));
  items[Math.max(0, Math.min(index + step, items.length - 1))]?.focus();
}

function onFilterKey(event) {
  if (event.key === "Escape") {
    event.target.value = "";
    event.target.dispatchEvent(new Event("input"));
    document.querySelector("main").focus({ preventScroll: true });
  } else if (event.key === "ArrowDown" || event.key === "Enter") {
    event.preventDefault();
    moveFocus(1);
  }
}

export function listenForKeys(sections) {
  let previousKey = "";
  const commands = {
    "/": () => document.querySelector("main .filter input")?.focus(),
    "?": () => showShortcuts(sections),
    j: () => moveFocus(1),
    k: () => moveFocus(-1),
  };
  document.addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
    if (event.target.matches(".filter input")) return onFilterKey(event);
    if (event.target.matches("input")) return;
    const section = previousKey === "g" && sections.find((item) => item.key === event.key);
    previousKey = event.key;
    if (section) {
      location.hash = `#/${section.path}`;
    } else if (event.key === "Enter" && event.target.matches("[data-item]")) {
      event.target.querySelector("a")?.click();
    } else if (event.key in SIBLINGS && event.target.parentElement?.matches("[data-arrows]")) {
      event.target[SIBLINGS[event.key]]?.focus();
    } else if (Object.hasOwn(commands, event.key)) {
      event.preventDefault();
      commands[event.key]();
    }
  });
}
