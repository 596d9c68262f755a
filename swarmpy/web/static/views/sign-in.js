// Signing in and out, where the cluster serves the dashboard. Both reload the page, so that nothing carries over.

import { signIn, signOut } from "../api.js";
import { notice } from "../components.js";
import { toast } from "../dialog.js";
import { h } from "../dom.js";
import { capitalize } from "../format.js";
import { refresh } from "../store.js";

let error = "";

async function submit(event) {
  event.preventDefault();
  const { token: field, stay } = event.target.elements;
  const token = field.value.trim();
  field.value = "";
  try {
    await signIn(token, stay.checked);
    location.reload();
  } catch (failure) {
    error = capitalize(failure.message);
    refresh();
  }
}

export const signInPage = () =>
  h(
    "main.sign-in",
    h(
      "form.card",
      { onsubmit: submit },
      h("h1", h("img", { src: "logo.svg", alt: "" }), "Sign in"),
      h(
        "label.field",
        "Token",
        h("input", { name: "token", type: "password", autocomplete: "off", required: true, autofocus: true }),
      ),
      h("p.muted", "An admin of this cluster gives you a token. It begins with SWMUSR."),
      h("label.stay", h("input", { name: "stay", type: "checkbox" }), "Stay signed in when the browser is closed"),
      h("div", { role: "alert" }, error && notice("bad", error)),
      h("button.primary", "Sign in"),
    ),
  );

export function signOutButton() {
  const onclick = () =>
    signOut().then(
      () => location.reload(),
      (failure) => toast("You are still signed in", [capitalize(failure.message)]),
    );
  return h("button", { onclick }, "Sign out");
}
