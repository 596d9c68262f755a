// What the rows mean to an operator: the status of each object, the quorum margin and the current problems.
// A status has a `label` and a `tone`, which is ok, busy, warn, bad or idle.

import { capitalize, count } from "./format.js";
import { sorted, store } from "./store.js";

const SEVERITY = ["bad", "warn", "busy", "ok", "idle"];
const status = (tone, label, detail = "") => ({ tone, label, detail });

export const severity = (item) => SEVERITY.indexOf(item.tone);
export const isProblem = (item) => item.tone === "bad" || item.tone === "warn";
export const isRollingOut = (service) => ["updating", "rollback_started"].includes(service.update?.state);

function holdStatus({ state, reason, first_start: isFirst }) {
  if (state === "waiting") return status("busy", isFirst ? "Waiting to start" : "Update waiting", reason);
  return status(isFirst ? "bad" : "warn", `${isFirst ? "Start" : "Update"} ${state}`, reason);
}

export function serviceStatus(service) {
  const { update, running, total } = service;
  const tone = running ? "warn" : "bad";
  if (service.volume_wait) return status(tone, "Waiting for a volume", service.volume_wait);
  if (update?.state.endsWith("paused")) {
    return status(tone, update.state === "paused" ? "Update paused" : "Rollback paused", update.message);
  }
  if (service.schedule && service.converged) {
    const { error, summary } = service.schedule;
    return error ? status("warn", "Last run failed", error) : status("idle", "Scheduled", summary);
  }
  if (service.job && service.converged) return status("idle", total ? "Completed" : "Idle");
  if (service.failing) return status(running < total ? "bad" : "warn", "Failing", service.failing);
  if (service.pending?.startsWith("waiting for volume ")) return status("busy", "Starting", service.pending);
  if (service.pending) return status(tone, "Unschedulable", service.pending);
  if (service.held) return holdStatus(service.held);
  if (isRollingOut(service)) return status("busy", update.state === "updating" ? "Updating" : "Rolling back");
  if (service.job) return status("busy", "Running");
  if (!total) return status("idle", service.mode === "global" ? "No eligible node" : "Scaled to 0");
  if (service.finished === total) return status("idle", "Exited");
  if (running + service.finished < total) return status("busy", "Starting");
  return status("ok", "Healthy");
}

export function nodeStatus(node) {
  if (node.state === "down") return status("bad", "Down", node.message);
  if (node.state !== "ready") return status("warn", capitalize(node.state), node.message);
  if (node.manager === "unreachable") {
    return status("warn", "Unreachable", node.problem || "the leader cannot reach this manager");
  }
  if (node.problem) return status("warn", "Degraded", node.problem);
  if (node.availability === "active") return status("ok", "Ready");
  return status("idle", node.availability === "drain" ? "Drain" : "Paused");
}

export function taskStatus(task) {
  const label = capitalize(task.state);
  if (["failed", "rejected", "orphaned"].includes(task.state)) return status("bad", label);
  if (["complete", "shutdown"].includes(task.state)) return status("idle", label);
  if (store.nodes.get(task.node)?.state === "down") return status("bad", "Lost");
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

/** Return what needs attention, worst first: statuses with the `name` and `href` of their subject. */
export function problems() {
  const about = (table, statusOf) =>
    sorted(table).map((row) => ({ ...statusOf(row), name: row.name, href: `#/${table}/${row.id}` }));
  const found = [...about("nodes", nodeStatus), ...about("services", serviceStatus)].filter(isProblem);
  const { managers, reachable, margin, lost } = quorum();
  const cluster = { name: "Cluster", href: "#/nodes" };
  if (lost) {
    found.unshift({ ...status("bad", "Unavailable", store.problem.message), ...cluster });
  } else if (margin === 0 && managers.length > 1) {
    const detail = `${reachable} of ${count(managers.length, "manager")} reachable; one more failure loses quorum`;
    found.unshift({ ...status("warn", "Quorum at risk", detail), ...cluster });
  }
  return found.sort((a, b) => severity(a) - severity(b));
}
