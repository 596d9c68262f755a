// The page's copy of the cluster, kept current by the server's feed, and data that views load on demand.

import { checkSession, isHosted, request, sleep, stream } from "./api.js";

const TABLES = ["nodes", "services", "tasks", "networks", "secrets", "configs", "problems"];
const MAX_EVENTS = 500;
const RETRY_DELAY = 1000;
const SILENCE_TIMEOUT = 20_000; // the server reports on its own connection at least every 15 s
const collator = new Intl.Collator("en", { numeric: true });

export const store = {
  ...Object.fromEntries(TABLES.map((table) => [table, new Map()])),
  /** Newest first. */
  events: [],
  session: null,
  permissions: null, // those of the user, if the dashboard connects with a token
  loaded: false,
  /** Why the data is not live, or null. Its `kind` is token, server, daemon or cluster. */
  problem: null,
  /** When the data was last known to be current, in ns by the cluster's clock. */
  at: 0,
  /** The cluster's clock minus this browser's, in ms. */
  clockOffset: 0,
};

let render = () => {};
let isScheduled = false;
const derived = Object.fromEntries(TABLES.map((table) => [table, new Map()]));

export function onRefresh(callback) {
  render = callback;
}

/** Render before the next frame. */
export function refresh() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    render();
  });
}

export function cached(table, name, compute) {
  if (!derived[table].has(name)) derived[table].set(name, compute());
  return derived[table].get(name);
}

/** Return whether the user may take this kind of action, such as deploy or admin. */
export const may = (action) => !store.permissions || store.permissions.actions.includes(action);

export const byName = (a, b) => collator.compare(a.name, b.name);

/** Return a table's rows, sorted by name. */
export const sorted = (table) => cached(table, "sorted", () => [...store[table].values()].sort(byName));

/** Return the rows of a table whose `field` is `value`, or is a list that includes it. */
export function where(table, field, value) {
  const index = cached(table, `by ${field}`, () => {
    const groups = new Map();
    for (const row of store[table].values()) {
      for (const key of [row[field] ?? []].flat()) {
        if (groups.has(key)) groups.get(key).push(row);
        else groups.set(key, [row]);
      }
    }
    return groups;
  });
  return index.get(value) ?? [];
}

function apply(message) {
  const own = message.permissions?.stacks;
  const isAtStart = !store.loaded && ["", "#/"].includes(location.hash);
  if (isAtStart && own?.length === 1) location.replace(`#/stacks/${encodeURIComponent(own[0])}`);
  if (message.reset) Object.assign(store, { loaded: true, events: [] });
  for (const table of TABLES) {
    if (message.reset) store[table].clear();
    if (message.reset || message[table]) derived[table].clear();
    for (const [id, row] of Object.entries(message[table] ?? {})) {
      if (row) store[table].set(id, Object.assign(row, { id }));
      else store[table].delete(id);
    }
  }
  if (message.events) {
    const newest = store.events[0]?.number ?? 0;
    const added = message.events.filter((event) => event.number > newest);
    store.events = [...added.reverse(), ...store.events].slice(0, MAX_EVENTS);
  }
  if (message.permissions) store.permissions = message.permissions;
  if ("problem" in message) store.problem = message.problem;
  store.at = message.at ?? store.at;
  if (message.at && !store.problem) store.clockOffset = message.at / 1e6 - Date.now();
  refresh();
}

/** Follow the feed for as long as the page is open. */
export async function connect() {
  for (;;) {
    try {
      store.session = await checkSession();
      await stream("feed", apply, null, isHosted && SILENCE_TIMEOUT);
      store.problem = { kind: "server" };
    } catch (error) {
      const isRefused = error.status === 401 || (isHosted && error.status === 429); // no valid session is limited
      store.problem = { kind: isRefused ? "token" : "server" };
      if (isHosted && isRefused && store.session) location.reload(); // which forgets all that it showed
    }
    refresh();
    await sleep(RETRY_DELAY);
  }
}

/** Make one request, into the `data` or `error` of the object that is returned. */
export function load(path, body) {
  const result = {};
  request(path, body)
    .then(
      (data) => (result.data = data),
      (error) => (result.error = error.message),
    )
    .then(refresh);
  return result;
}

/**
 * Load `path` until `signal` aborts, into the `data` and `error` of the object that is returned: every
 * `interval` ms, and whenever `version()` changes. Slow replies slow it down, and it waits while the page is
 * hidden or disconnected. With `withoutLeader` it goes on while the manager answers.
 */
export function poll(path, signal, { interval, version = () => 0, onData, withoutLeader }) {
  const result = { data: null, error: null };
  (async () => {
    while (!signal.aborted) {
      const [started, seen] = [performance.now(), version()];
      try {
        Object.assign(result, { data: await request(path), error: null });
        onData?.(result.data);
      } catch (error) {
        result.error = error.message;
      }
      refresh();
      await sleep(Math.min(Math.max(250, performance.now() - started), interval));
      const isDue = () => performance.now() - started >= interval || version() !== seen;
      const isBlocked = () => store.problem && !(withoutLeader && store.problem.kind === "cluster");
      while (!signal.aborted && (document.hidden || isBlocked() || !isDue())) await sleep(100);
    }
  })();
  return result;
}
