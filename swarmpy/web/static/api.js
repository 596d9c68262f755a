// Requests to the dashboard's server, with the token of `swarmpy dashboard` or else with a session.

const TOKEN_KEY = "swarmpy.token";
const SESSION_TIMEOUT = 10_000;
const RENEWAL_INTERVAL = 60_000;
const OTHER_TABS_TIMEOUT = 250;
const DOWNLOAD_LIFETIME = 60_000;

/** Whether the cluster serves the page, so that users sign in. `swarmpy dashboard` has no TLS. */
export const isHosted = location.protocol === "https:";

/**
 * Move the token from the address bar to local storage. Unlike a cookie, that storage is not shared with other ports.
 */
export function adoptToken() {
  const found = /^#token=([\w-]+)$/.exec(location.hash);
  if (!found) return;
  if (!isHosted) localStorage.setItem(TOKEN_KEY, found[1]); // a link must not choose the visitor's session
  history.replaceState(null, "", "#/");
}

// A session is kept in the tab's own storage, and so ends when the browser is closed. If the user chooses to stay
// signed in, it is kept in local storage.
const stored = () => sessionStorage.getItem(TOKEN_KEY) ?? localStorage.getItem(TOKEN_KEY);
const token = () => stored() ?? "none";

function forget(credential) {
  for (const storage of [sessionStorage, localStorage]) {
    if (storage.getItem(TOKEN_KEY) === credential) storage.removeItem(TOKEN_KEY);
  }
}

// A new tab asks the open ones for their session, with an empty message.
const otherTabs = new BroadcastChannel(TOKEN_KEY);
otherTabs.onmessage = ({ data }) => {
  const own = sessionStorage.getItem(TOKEN_KEY);
  if (!data && own) otherTabs.postMessage(own);
  if (data && !stored()) sessionStorage.setItem(TOKEN_KEY, data);
};

const failure = (message, status) => Object.assign(new Error(message), { status });

async function send(path, body, { credential = token(), signal } = {}) {
  const options = { headers: { Authorization: `Bearer ${credential}` }, credentials: "omit", signal };
  if (body) {
    // Under the page's own policy, no-referrer, a browser may send `Origin: null`.
    Object.assign(options, { method: "POST", body: JSON.stringify(body), referrerPolicy: "strict-origin" });
    options.headers["Content-Type"] = "application/json";
  }
  const response = await fetch(`/api/${path}`, options).catch(() => null);
  if (response?.ok) return response;
  const reply = await response?.json().catch(() => null);
  throw failure(reply?.message ?? "The dashboard's server is not responding.", response?.status ?? 0);
}

/** GET a path, or POST `body` to it. Throws an Error with a `status`, which is 0 if nothing answered. */
export async function request(path, body, options) {
  const reply = await (await send(path, body, options)).json().catch(() => null);
  if (!reply) throw failure("The dashboard's server is not responding.", 0);
  return reply;
}

/** POST `body` to a path, and save the reply under `name`. `onProgress` gets the number of bytes so far. */
export async function download(path, body, name, onProgress) {
  const response = await send(path, body);
  let received = 0;
  const counter = new TransformStream({
    transform(chunk, controller) {
      onProgress((received += chunk.length));
      controller.enqueue(chunk);
    },
  });
  const content = await new Response(response.body.pipeThrough(counter)).blob().catch(() => null);
  if (!content) throw failure("The download was interrupted.", 0);
  const href = URL.createObjectURL(content.slice(0, content.size, "application/octet-stream"));
  const isArchive = response.headers.get("Content-Type") === "application/x-tar";
  Object.assign(document.createElement("a"), { href, download: isArchive ? `${name}.tar` : name }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_LIFETIME);
}

/** Ask the server about the current session, and return its reply. A session that the server refuses is forgotten. */
export async function checkSession() {
  if (isHosted && !stored()) {
    otherTabs.postMessage("");
    await sleep(OTHER_TABS_TIMEOUT);
  }
  const credential = stored();
  if (isHosted && !credential) throw failure("Sign in first.", 401);
  try {
    return await request("session", null, { signal: AbortSignal.timeout(SESSION_TIMEOUT) });
  } catch (error) {
    if (isHosted && error.status === 401) forget(credential);
    throw error;
  }
}

/** Exchange a user's token for a session. The token is not kept. */
export async function signIn(userToken, staysSignedIn) {
  const credential = /^[\w-]+$/.test(userToken) ? userToken : "none";
  const { session } = await request("sign-in", {}, { credential });
  forget(stored());
  (staysSignedIn ? localStorage : sessionStorage).setItem(TOKEN_KEY, session);
}

/**
 * Renew the session on user input, so that it does not time out while someone uses the page. Nothing else renews it.
 */
export function renewAfterInput() {
  let renewedAt = -Infinity;
  function renew() {
    if (!stored() || Math.abs(Date.now() - renewedAt) < RENEWAL_INTERVAL) return;
    renewedAt = Date.now();
    request("renew", {}).catch(() => {}); // the feed reports an outage, or the session's end
  }
  for (const type of ["keydown", "pointerdown", "wheel"]) {
    addEventListener(type, renew, { capture: true, passive: true });
  }
}

/** End the session on the managers, and only then forget it. */
export async function signOut() {
  const credential = stored();
  await request("sign-out", {}).catch((error) => error.status === 401 || Promise.reject(error));
  forget(credential);
}

/**
 * Pass each message of a stream to `onMessage`. Resolves when the stream ends, `signal` aborts, or nothing has
 * arrived for `silence` ms. A connection to a machine that has lost power would otherwise stay open for minutes.
 */
export function stream(path, onMessage, signal, silence) {
  return new Promise((resolve) => {
    const socket = new WebSocket(`${isHosted ? "wss" : "ws"}://${location.host}/api/${path}`, ["swarmpy", token()]);
    let timer = silence && setTimeout(close, silence);
    function close() {
      clearTimeout(timer);
      signal?.removeEventListener("abort", close);
      socket.onmessage = null;
      socket.close();
      resolve();
    }
    signal?.addEventListener("abort", close);
    socket.onclose = close;
    socket.onmessage = (event) => {
      clearTimeout(timer);
      timer = silence && setTimeout(close, silence);
      onMessage(JSON.parse(event.data));
    };
  });
}

export const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));
