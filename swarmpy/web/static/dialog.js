// The modal dialog, and the messages that report what an action did.

import { notice } from "./components.js";
import { h } from "./dom.js";
import { capitalize } from "./format.js";
import { icon } from "./icons.js";
import { refresh } from "./store.js";

const TOAST_DURATION = 6000;
let current = null;
let toasts = [];
let serial = 0;

/**
 * Open a dialog with a `title` and a `body` function. With `submit`, it asks for confirmation: the button named
 * `verb` calls `submit(form)`, and the dialog shows the error if that fails, as `wording` puts it. The button is
 * disabled unless `isReady()`, and `progress()` is shown while it works. Returns a signal that aborts when it closes.
 */
export function openDialog(options) {
  current?.controller.abort();
  current = {
    isReady: () => true,
    ...options,
    key: serial++,
    busy: false,
    error: "",
    controller: new AbortController(),
  };
  refresh();
  return current.controller.signal;
}

/** Show a message. A message with warnings stays until it is dismissed. */
export function toast(text, warnings) {
  const item = { key: serial++, text, warnings };
  toasts = [...toasts, item];
  if (!warnings.length) setTimeout(() => dismiss(item), TOAST_DURATION);
  refresh();
}

function dismiss(item) {
  toasts = toasts.filter((other) => other !== item);
  refresh();
}

async function submit(dialog, event) {
  event.preventDefault();
  if (dialog.busy || !dialog.isReady()) return;
  const form = event.target;
  Object.assign(dialog, { busy: true, error: "" });
  refresh();
  try {
    await dialog.submit(form);
    form.closest("dialog").close();
  } catch (error) {
    dialog.error = (dialog.wording ?? capitalize)(error.message);
    if (dialog !== current) toast(`${dialog.verb} failed`, [dialog.error]);
  }
  dialog.busy = false;
  refresh();
}

function renderDialog(dialog) {
  const onclose = () => {
    dialog.controller.abort();
    if (current === dialog) current = null;
    refresh();
  };
  const after = (element) => {
    if (!dialog.wasShown) element.showModal();
    dialog.wasShown = true;
  };
  const cancel = (event) => event.target.closest("dialog").close();
  return h(
    "dialog",
    { key: dialog.key, "aria-labelledby": "dialog-title", onclose, after },
    h(
      "form",
      { onsubmit: (event) => submit(dialog, event) },
      h("h2", { id: "dialog-title" }, dialog.title),
      h(
        "div.body",
        dialog.body(),
        dialog.busy && dialog.progress && h("p.muted", { role: "status" }, dialog.progress()),
      ),
      h("div.error", { role: "alert" }, dialog.error && notice("bad", dialog.error)),
      h(
        "footer",
        h("button", { type: "button", onclick: cancel }, dialog.submit ? "Cancel" : "Close"),
        dialog.submit &&
          h(
            "button.primary",
            { class: dialog.danger && "danger", disabled: !dialog.isReady(), "aria-disabled": String(dialog.busy) },
            dialog.verb,
          ),
      ),
    ),
  );
}

export function overlays() {
  const renderToast = (item) =>
    h(
      "div.toast",
      { key: item.key, class: item.warnings.length ? "warn" : "ok" },
      icon(item.warnings.length ? "alert" : "check"),
      h(
        "div",
        h("strong", item.text),
        item.warnings.map((warning) => h("p", warning)),
      ),
      h("button.plain", { "aria-label": "Dismiss", onclick: () => dismiss(item) }, "×"),
    );
  return [current && renderDialog(current), h("div.toasts", { role: "status" }, toasts.map(renderToast))];
}
