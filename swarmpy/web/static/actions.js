// Buttons that change the cluster. Each asks for confirmation and says what will happen.

import { request } from "./api.js";
import { checking, inline, loading, notice, tag } from "./components.js";
import { openDialog, toast } from "./dialog.js";
import { h } from "./dom.js";
import { capitalize, count } from "./format.js";
import { load, may, store } from "./store.js";
import { changesTable } from "./views/settings.js";

const MAX_REPLICAS = 100000;

/**
 * Whether the user's role covers a stack or, given null, the cluster. A deployer can also see previews, but their role
 * does not cover a preview.
 */
export const deploys = (stack) => may("admin") || (may("deploy") && store.permissions.stacks.includes(stack));

export function button(stack, label, onclick, isPossible = true) {
  if (store.session.read_only || !deploys(stack) || !isPossible) return null;
  return h("button", { key: label, onclick, disabled: Boolean(store.problem) }, label);
}

export async function perform(path, body, message) {
  const reply = await request(path, body);
  toast(reply.message ?? message, reply.warnings);
}

function pausedNotice(service) {
  const text = "Its last update is paused. This change builds on that spec, and may resume the update.";
  return service.update?.state.endsWith("paused") && notice("warn", text);
}

function scale(service) {
  const attributes = { name: "replicas", type: "number", min: 0, max: MAX_REPLICAS, required: true, autofocus: true };
  openDialog({
    title: `Scale ${service.name}`,
    verb: "Scale",
    body: () => [
      h("p", `It has ${count(service.total, "replica")} now.`),
      h(
        "label.field",
        "Replicas",
        h("input", { ...attributes, value: service.total, onfocus: (event) => event.target.select() }),
      ),
      pausedNotice(service),
    ],
    submit(form) {
      const replicas = form.elements.replicas.valueAsNumber;
      return perform(`services/${service.id}/scale`, { replicas }, `Scaling ${service.name} to ${replicas}`);
    },
  });
}

function restart(service) {
  const effect = `This replaces its ${count(service.total, "task")} in a rolling update, following its update policy.`;
  openDialog({
    title: `Restart ${service.name}?`,
    verb: "Restart",
    body: () => [h("p", service.job ? "This runs the job again." : effect), pausedNotice(service)],
    submit: () => perform(`services/${service.id}/restart`, {}, `Restarting ${service.name}`),
  });
}

function rollBack(service) {
  const details = load(`services/${service.id}`);
  const preview = () => {
    const undone = details.data.changes.map((change) => ({ ...change, old: change.new, new: change.old }));
    return undone.length ? changesTable(undone, "Now", "After") : h("p", "It is the same as the current one.");
  };
  openDialog({
    title: `Roll back ${service.name}?`,
    verb: "Roll back",
    danger: true,
    body: () => [
      h("p", "This returns the service to its previous spec."),
      details.data ? preview() : loading(details.error),
    ],
    isReady: () => details.data?.changes.length > 0,
    submit: () =>
      perform(`services/${service.id}/rollback`, { revision: details.data.revision }, `Rolling back ${service.name}`),
  });
}

function drain(node) {
  const preview = load(`nodes/${node.id}/drain`);
  const impact = ({ tasks, warnings }) => [
    h("p", `${count(tasks.length, "task")} must leave it, and it gets no new ones until it is activated.`),
    tasks.length > 0 && inline(tasks.map(tag), 12),
    warnings.map((warning) => notice("warn", capitalize(warning))),
  ];
  openDialog({
    title: `Drain ${node.name}?`,
    verb: "Drain",
    danger: true,
    body: () => (preview.data ? impact(preview.data) : checking(preview.error)),
    isReady: () => Boolean(preview.data),
    submit: () => perform(`nodes/${node.id}/drain`, {}, `Draining ${node.name}`),
  });
}

function activate(node) {
  openDialog({
    title: `Activate ${node.name}?`,
    verb: "Activate",
    body: () => h("p", "The scheduler can place tasks on it again."),
    submit: () => perform(`nodes/${node.id}/activate`, {}, `Activated ${node.name}`),
  });
}

export const taskActions = (service) => [
  button(service.stack, "Scale", () => scale(service), service.can_scale),
  button(service.stack, "Restart", () => restart(service)),
];

export const serviceActions = (service) => [
  taskActions(service),
  !service.job && button(service.stack, "Roll back", () => rollBack(service), service.can_roll_back),
];

export const nodeActions = (node) => [
  node.availability !== "active" && button(null, "Activate", () => activate(node)),
  node.availability !== "drain" && button(null, "Drain", () => drain(node)),
];
