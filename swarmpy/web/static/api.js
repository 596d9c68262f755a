// Requests to the dashboard's server, with the token.

const TOKEN_KEY = "swarmpy.token";

/** Move the token from the address bar to storage, which unlike a cookie belongs to this port alone. */
export function adoptToken() {
  const found = /^#token=([\w-]+)$/.exec(location.hash);
  if (!found) return;
  localStorage.setItem(TOKEN_KEY, found[1]);
  history.replaceState(null, "", "#/");
}

const token = () => localStorage.getItem(TOKEN_KEY) ?? "none";

/** GET a path, or POST `body` to it. Throws an Error with a `status`, which is 0 if nothing answered. */
export async function request(path, body) {
  const options = { headers: { Authorization: `Bearer ${token()}` } };
  if (body) {
    // Under the page's own policy, no-referrer, a browser may send `Origin: null`.
    Object.assign(options, { method: "POST", body: JSON.stringify(body), referrerPolicy: "strict-origin" });
    options.headers["Content-Type"] = "application/json";
  }
  const response = await fetch(`/api/${path}`, options).catch(() => null);
  const reply = await response?.json().catch(() => null);
  if (response?.ok && reply) return reply;
  const message = reply?.message ?? response?.statusText ?? "The dashboard's server is not responding.";
  throw Object.assign(new Error(message), { status: response?.status ?? 0 });
}

/** Pass each message of a stream to `onMessage`. Resolves when the stream ends or `signal` aborts. */
export function stream(path, onMessage, signal) {
  return new Promise((resolve) => {
    const socket = new WebSocket(`ws://${location.host}/api/${path}`, ["swarmpy", token()]);
    const close = () => socket.close();
    signal?.addEventListener("abort", close);
    socket.onmessage = (event) => onMessage(JSON.parse(event.data));
    socket.onclose = () => {
      signal?.removeEventListener("abort", close);
      resolve();
    };
  });
}

export const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));
