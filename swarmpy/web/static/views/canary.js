// A service's running or last canary: its step, both versions' figures, the decisions, and the buttons that steer it.

import { button, perform } from "../actions.js";
import { badge, card, meter, mono, muted, none, table, time } from "../components.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { capitalize, count, number, withoutDigest } from "../format.js";
import { milliseconds, percent } from "./traffic.js";

const TONES = { running: "busy", paused: "warn", promoted: "ok", aborted: "bad", replaced: "idle" };

/**
 * A button whose dialog describes `effect` and asks for confirmation. The request names the canary that is shown, so
 * that it cannot apply to a later canary.
 */
function control(service, action, verb, effect) {
  const canary = service.canary?.active ? service.canary.id : null;
  const subject = `the ${canary === null ? "update" : "canary"} of ${service.name}`;
  return button(service.stack, verb, () =>
    openDialog({
      title: `${verb} ${subject}?`,
      verb,
      danger: action === "abort",
      body: () => h("p", effect),
      submit: () => perform(`services/${service.id}/${action}`, { canary }, `Requested to ${action} ${subject}`),
    }),
  );
}

function canaryActions(service) {
  const { state, step, step_count, needs_promotion } = service.canary;
  const paused = state === "paused";
  const canAdvance = !paused && needs_promotion && step < step_count;
  return [
    !paused && control(service, "pause", "Pause", "It keeps its share of the traffic, and can still be aborted."),
    paused && control(service, "resume", "Resume", "It continues with its steps."),
    canAdvance && control(service, "resume", "Next step", "It gets the next step's share of the traffic."),
    control(service, "abort", "Abort", "Its tasks are drained and stopped. The stable tasks stay as they are."),
    control(service, "promote", "Promote", "This skips the remaining steps and starts the rolling update."),
  ];
}

/** The button that pauses or resumes an ordinary rolling update, if there is one. */
export function updateAction(service) {
  const state = service.canary?.active || service.held ? "" : (service.update?.state ?? "");
  if (state.endsWith("paused")) return control(service, "resume", "Resume", "The remaining tasks are replaced.");
  const effect = "Tasks that are being replaced finish, and no further one starts.";
  return ["updating", "rollback_started"].includes(state) && control(service, "pause", "Pause", effect);
}

function figuresTable(canary) {
  const row = (name, share, { requests, errors, latency_ms }) => [
    name,
    `${share}%`,
    number(requests),
    requests ? `${number(errors)} (${percent((100 * errors) / requests)})` : none(),
    latency_ms ? milliseconds(latency_ms) : none(),
  ];
  return table(
    ["Version", "Share", "Requests in this step", "Errors (5xx)", "Latency (p95)"],
    [row("Stable", 100 - canary.percent, canary.stable), row("Canary", canary.percent, canary.candidate)],
  );
}

function decisionsTable(decisions) {
  const row = (one) => [
    capitalize(one.action),
    `${one.percent}%`,
    muted(time(one.at)),
    one.reason ? capitalize(one.reason) : none(),
  ];
  return table(["Decision", "Share", "When", "Reason"], decisions.toReversed().map(row));
}

export function canaryCard(service) {
  const { canary } = service;
  if (!canary) return null;
  const state = badge({ tone: TONES[canary.state], label: capitalize(canary.state) });
  const position = `step ${canary.step} of ${canary.step_count} (${canary.steps})`;
  const running = () => [
    h("p.figure", h("strong", `${canary.percent}%`), muted(` of the traffic, ${position} `), state),
    meter(100, ["busy", canary.percent]),
    h("p.muted", mono(withoutDigest(canary.image)), ` · ${canary.running} of ${count(canary.desired, "task")} running`),
    canary.needs_promotion && h("p", "This step has no duration: it lasts until you decide."),
  ];
  const reason = canary.pending || canary.reason;
  return card(
    canary.active ? "Canary" : "Last canary",
    canary.active ? h("div.actions", canaryActions(service)) : state,
    h(
      "div.padded",
      canary.active ? running() : h("p.muted", `Ended at ${position}`),
      reason && h("p", capitalize(reason)),
    ),
    canary.stable.requests + canary.candidate.requests > 0 && figuresTable(canary),
    decisionsTable(canary.decisions),
  );
}
