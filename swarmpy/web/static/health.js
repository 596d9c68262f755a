// What the rows mean to an operator: the status of each object, the quorum margin and the current problems.
// A status has a `label` and a `tone`, which is ok, busy, warn, bad or idle.

import { capitalize } from "./format.js";
import { may, sorted, store } from "./store.js";

const SEVERITY = ["bad", "warn", "busy", "ok", "idle"];
const TONES = { critical: "bad", warning: "warn", note: "idle" };
const isCause = (problem) => ["quorum", "node"].includes(problem.kind);
const status = (tone, label, detail = "") => ({ tone, label, detail });

export const severity = (item) => SEVERITY.indexOf(item.tone);
export const isProblem = (item) => item.tone === "bad" || item.tone === "warn";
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

/** The margin is the number of further managers that can fail while a majority remains. */
export function quorum() {
  const managers = sorted("nodes").filter((node) => node.manager);
  const reachable = managers.filter((node) => node.manager !== "unreachable").length;
  const needed = Math.floor(managers.length / 2) + 1;
  return { managers, reachable, needed, margin: reachable - needed, lost: store.problem?.kind === "cluster" };
}

/** Return a problem of the manager's as a status, with the `href` of its subject. */
export function problemStatus(problem) {
  // The manager links these to the volumes, a page that every role and every version of the dashboard has.
  const link = problem.kind === "snapshot" && may("admin") ? "snapshots" : problem.link;
  return { ...problem, tone: TONES[problem.severity], href: `#/${link}` };
}

/** Return what needs attention, worst first. The manager defines that, except when it cannot. */
export function problems() {
  const cluster = { id: "cluster", name: "Cluster", href: "#/nodes" };
  const found = sorted("problems").map(problemStatus);
  found.sort((a, b) => isCause(b) - isCause(a));
  if (quorum().lost) found.unshift({ ...status("bad", "Unavailable", store.problem.message), ...cluster });
  return found.sort((a, b) => severity(a) - severity(b));
}
