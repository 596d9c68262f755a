// The entry point: routing, navigation and the connection banner.
//
// A view is a function of ({id, signal}) that returns a render function. It keeps its state in that closure, and
// `signal` aborts when the user leaves it.

import { adoptToken, isHosted, renewAfterInput } from "./api.js";
import { empty, loading, tag } from "./components.js";
import { overlays } from "./dialog.js";
import { h, patch } from "./dom.js";
import { capitalize, dayAndTime, number, toDate, zone } from "./format.js";
import { icon } from "./icons.js";
import { listenForKeys, showShortcuts } from "./keyboard.js";
import { connect, may, onRefresh, refresh, store } from "./store.js";
import { doctorView } from "./views/doctor.js";
import { eventsView } from "./views/events.js";
import { networksView } from "./views/networks.js";
import { nodesView, nodeView } from "./views/nodes.js";
import { overview, overviewView } from "./views/overview.js";
import { pastLogsView } from "./views/past-logs.js";
import { routesView } from "./views/routes.js";
import { secretsView } from "./views/secrets.js";
import { serviceView } from "./views/service.js";
import { servicesView } from "./views/services.js";
import { signInPage, signOutButton } from "./views/sign-in.js";
import { snapshotsView } from "./views/snapshots.js";
import { stackView } from "./views/stack.js";
import { stacksView } from "./views/stacks.js";
import { timelineView } from "./views/timeline.js";
import { volumesView } from "./views/volumes.js";

const SECTIONS = [
  { path: "", title: "Overview", key: "o", list: overviewView },
  { path: "nodes", title: "Nodes", key: "n", list: nodesView, detail: nodeView },
  { path: "stacks", title: "Stacks", key: "t", list: stacksView, detail: stackView },
  { path: "services", title: "Services", key: "s", list: servicesView, detail: serviceView },
  { path: "routes", title: "Routes", key: "r", list: routesView },
  { path: "networks", title: "Networks", key: "w", list: networksView },
  { path: "volumes", title: "Volumes", key: "v", list: volumesView },
  { path: "snapshots", title: "Snapshots", key: "b", list: snapshotsView, action: "admin" },
  { path: "secrets", title: "Secrets", key: "c", list: secretsView },
  { path: "timeline", title: "Timeline", key: "i", list: timelineView, detail: pastLogsView },
  { path: "events", title: "Events", key: "e", list: eventsView },
  { path: "doctor", title: "Doctor", key: "d", list: doctorView, action: "admin" },
];
const PROBLEMS = {
  token: ["Access token needed", "Open the full URL that “swarmpy dashboard” printed. It changes at every start."],
  server: [
    "Disconnected from the dashboard",
    isHosted ? "No manager with a quorum answers at this address." : "Check that “swarmpy dashboard” is still running.",
  ],
};
const THEME_KEY = "swarmpy.theme";

const notFound = () => () => empty("search", "No such page", h("a", { href: "#/" }, "Go to the overview"));
let route = null;

function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

function navigate() {
  adoptToken();
  const [, path = "", id = "", tab = ""] = location.hash.split("/").map(decode);
  const key = `${path}/${id}`;
  if (key !== route?.key) {
    route?.controller.abort();
    const section = SECTIONS.find((item) => item.path === path);
    const view = (id ? section?.detail : section?.list) ?? notFound;
    const controller = new AbortController();
    route = { key, section, controller, render: view({ id, signal: controller.signal }), isNew: route !== null };
  }
  route.tab = tab;
  refresh();
}

function toggleTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const theme = (localStorage.getItem(THEME_KEY) ?? system) === "dark" ? "light" : "dark";
  if (theme === system) localStorage.removeItem(THEME_KEY);
  else localStorage.setItem(THEME_KEY, theme);
  applyTheme();
}

function applyTheme() {
  document.documentElement.style.colorScheme = localStorage.getItem(THEME_KEY) ?? "";
}

const openProblems = () =>
  (store.loaded && overview().data?.problems.filter((problem) => problem.category === "open")) || [];

function sidebar() {
  const entry = (section) => {
    const total = section.path ? store[section.path]?.size : openProblems().length;
    return h(
      "a",
      { href: `#/${section.path}`, "aria-current": section === route.section && "page" },
      icon(section.path || "overview"),
      section.title,
      total > 0 && h("span.count", { class: !section.path && "alarm" }, number(total)),
    );
  };
  const tool = (name, label, onclick) =>
    h("button.plain", { class: name, title: label, "aria-label": label, onclick }, icon(name));
  const [tone, state] = store.problem ? ["bad", "Not live"] : store.loaded ? ["ok", "Live"] : ["idle", "Connecting"];
  return h(
    "aside.sidebar",
    h("a.brand", { href: "#/" }, h("img", { src: "logo.svg", alt: "" }), "swarmpy"),
    h("nav", { "aria-label": "Sections" }, SECTIONS.filter(({ action }) => !action || may(action)).map(entry)),
    h(
      "footer",
      h("span.connection", { class: tone, title: store.session?.host }, state),
      store.permissions && tag(`${store.permissions.user} (${store.permissions.role})`),
      store.session?.read_only && tag("Read-only"),
      tag(`Times in ${zone()}`),
      tool("keyboard", "Keyboard shortcuts", () => showShortcuts(SECTIONS)),
      tool("theme", "Switch between light and dark", toggleTheme),
      isHosted && signOutButton(),
    ),
  );
}

/** Return the title and the text that say why the page is not live. */
function outage({ kind, message, manager, at }) {
  if (kind in PROBLEMS) return PROBLEMS[kind];
  const since = at ? ` since ${dayAndTime(toDate(at))}` : "";
  const sentence = (text) => `${capitalize(text).replace(/\.$/, "")}.`;
  if (kind === "daemon")
    return [`${manager ? `Manager ${manager}` : "The manager"} is away${since}`, sentence(message)];
  const found = openProblems().find((problem) => problem.kind === "lost-quorum");
  return [
    `The cluster is unavailable${manager ? ` through ${manager}` : ""}${since}`,
    sentence(found ? `${found.label}: ${found.detail}` : message),
  ];
}

function content() {
  const [title, detail] = store.problem ? outage(store.problem) : [];
  const retrying = store.problem?.kind === "token" ? "" : " Reconnecting…";
  if (!store.loaded)
    return title ? h("div.blocked", { role: "alert" }, empty("alert", title, detail, retrying)) : loading();
  const stale = ` Showing the state at ${dayAndTime(toDate(store.at))}.`;
  return [
    title &&
      h("div.banner", { role: "alert" }, icon("alert"), h("p", h("strong", `${title}. `), detail, stale, retrying)),
    h("div.view", { key: route.key, class: title && "stale" }, route.render(route.tab)),
  ];
}

function render() {
  if (isHosted && store.problem?.kind === "token") {
    document.title = "Sign in · swarmpy";
    return patch(document.getElementById("app"), [signInPage()]);
  }
  const focusMain = () => document.querySelector("main").focus({ preventScroll: true });
  patch(document.getElementById("app"), [
    h("button.skip", { onclick: focusMain }, "Skip to content"),
    sidebar(),
    h("main", { tabindex: -1 }, content()),
    overlays(),
  ]);
  const heading = document.querySelector("h1")?.textContent;
  document.title = heading ? `${heading} · swarmpy` : "swarmpy";
  if (route.isNew) {
    route.isNew = false;
    document.querySelector("dialog")?.close();
    scrollTo(0, 0);
    focusMain();
  }
}

applyTheme();
onRefresh(render);
addEventListener("hashchange", navigate);
navigate();
listenForKeys(SECTIONS);
if (isHosted) renewAfterInput();
connect();
