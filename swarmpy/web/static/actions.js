// Buttons that change the cluster. Each asks for confirmation and says what will happen.

import { request } from "./api.js";
import { inline, loading, notice, tag } from "./components.js";
import { openDialog, toast } from "./dialog.js";
import { h } from "./dom.js";
import { count } from "./format.js";
import { byName, may, refresh, sorted, store, where } from "./store.js";
import { changesTable } from "./views/settings.js";

const MAX_REPLICAS = 100000;

// A deployer is sent only its own stacks, so an action that it has applies to everything on the page.
export function button(label, onclick, isPossible = true, action = "deploy") {
  if (store.session.read_only || !may(action)) return null;
  return h("button", { key: label, onclick, disabled: !isPossible || Boolean(store.problem) }, label);
}

export async function perform(path, body, message) {
  toast(message, (await request(path, body)).warnings);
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
  let details, failure;
  request(`services/${service.id}`)
    .then(
      (reply) => (details = reply),
      (error) => (failure = error.message),
    )
    .then(refresh);
  const preview = () => {
    const undone = details.changes.map((change) => ({ ...change, old: change.new, new: change.old }));
    return undone.length ? changesTable(undone, "Now", "After") : h("p", "It is the same as the current one.");
  };
  openDialog({
    title: `Roll back ${service.name}?`,
    verb: "Roll back",
    danger: true,
    body: () => [h("p", "This returns the service to its previous spec."), details ? preview() : loading(failure)],
    submit() {
      if (!details) throw new Error("The changes have not loaded yet.");
      return perform(`services/${service.id}/rollback`, { revision: details.revision }, `Rolling back ${service.name}`);
    },
  });
}

function drainImpact(node) {
  const tasks = where("tasks", "node", node.id).filter((task) => task.desired === "running");
  const services = [...new Set(tasks.map((task) => store.services.get(task.service)))].filter(Boolean).sort(byName);
  const stateful = services.filter((service) => service.volumes.length && !service.mode.startsWith("global"));
  const canTakeOver = (other) => other.id !== node.id && other.state === "ready" && other.availability === "active";
  const effect = `This stops its ${count(tasks.length, "task")}. Replicated tasks move to other nodes if they fit there.`;
  return [
    h("p", tasks.length ? effect : "It has no tasks.", " It gets no new tasks until it is activated."),
    services.length > 0 &&
      inline(
        services.map((service) => tag(service.name)),
        12,
      ),
    stateful.length > 0 &&
      notice(
        "warn",
        `Local volumes of ${stateful.map((service) => service.name).join(", ")} stay on this node. To move the data too, use `,
        h("code", "swarmpy node update --availability drain --move-volumes"),
        ".",
      ),
    !sorted("nodes").some(canTakeOver) && notice("warn", "No other node is ready and active."),
  ];
}

function drain(node) {
  openDialog({
    title: `Drain ${node.name}?`,
    verb: "Drain",
    danger: true,
    body: () => drainImpact(node),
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

export const serviceActions = (service) => [
  service.mode === "replicated" && button("Scale", () => scale(service)),
  button("Restart", () => restart(service)),
  !service.job && button("Roll back", () => rollBack(service), service.can_roll_back),
];

export const nodeActions = (node) => [
  node.availability !== "active" && button("Activate", () => activate(node), true, "admin"),
  node.availability !== "drain" && button("Drain", () => drain(node), true, "admin"),
];
