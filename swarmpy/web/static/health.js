// How statuses and problems are shown. A status has a `label` and a `tone`, which is ok, busy, warn, bad or idle.

import { capitalize } from "./format.js";
import { may, store } from "./store.js";

const SEVERITY = ["bad", "warn", "busy", "ok", "idle"];
const TONES = { critical: "bad", warning: "warn", note: "idle" };
const status = (tone, label, detail = "") => ({ tone, label, detail });

export const severity = (item) => SEVERITY.indexOf(item.tone);
export const isRollingOut = (service) => ["updating", "rollback_started"].includes(service.update?.state);

export const LOST = status("bad", "Lost");

export function taskStatus(task) {
  const label = capitalize(task.state);
  if (["failed", "rejected", "orphaned"].includes(task.state)) return status("bad", label);
  if (["complete", "shutdown"].includes(task.state)) return status("idle", label);
  if (store.nodes.get(task.node)?.state === "down") return LOST;
  if (["shutdown", "remove"].includes(task.desired)) return status("idle", "Stopping");
  if (task.state === "running") return status("ok", label);
  return status(task.node ? "busy" : "warn", label);
}

/** Return a problem of the manager's as a status, with the `href` of its subject. */
export function problemStatus(problem) {
  // The manager links these to the volumes, a page that every role and every version of the dashboard has.
  const link = problem.kind === "snapshot" && may("admin") ? "snapshots" : problem.link;
  return { ...problem, tone: TONES[problem.severity], href: `#/${link}` };
}
