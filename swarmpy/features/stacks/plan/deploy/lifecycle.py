"""Makes a Compose file's services behave as under Compose, by labels and by restarts in a deployment."""

from collections.abc import Collection
from typing import Any

from swarmpy.features.stacks.plan.deploy import jobs
from swarmpy.features.stacks.plan.deploy.draft import Draft
from swarmpy.features.stacks.plan.deploy.model import OptionalKeys
from swarmpy.model.labels import completion, compose
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.model.specs import ServiceSpec, compact_json, service_view
from swarmpy.plan import levels
from swarmpy.plan.lookup.namespaces import shared_in
from swarmpy.plan.lookup.predecessors import RESTART_STEP
from swarmpy.plan.orchestrator.completion import is_undecided
from swarmpy.plan.orchestrator.progress import count_finished_slots, final_tasks


def add_labels(draft: Draft, spec: dict[str, Any]) -> None:
    """Add the labels to a spec that was made from a Compose file, unless the file sets them itself."""
    keys = draft.stack.optional.get(spec["Name"])
    if keys is None or draft.stack.has_stored_specs:
        return
    view = service_view(compact_json(spec))
    if view.labels.get(compose.LABEL) == "false":
        return
    labels = {}
    if keys.may_complete and not (view.routes or view.is_job):
        labels[completion.LABEL] = "true"
    if levels.gate_is_open(draft.state):
        labels[compose.LABEL] = "true"
        if keys.restart_in_place and not view.is_job:
            labels[compose.IN_PLACE_LABEL] = "true"
        if not keys.read_as_compose:
            labels[compose.DOCKER_READING_LABEL] = "true"
    spec["Labels"] = labels | (spec.get("Labels") or {})


def follow_others(draft: Draft, old: Service, spec: dict[str, Any]) -> str:
    """Make the update replace the tasks where Compose would, although the service itself may be unchanged.

    Return a note with the reason, or "".
    """
    keys = draft.stack.optional.get(old.name, OptionalKeys())
    desired = service_view(compact_json(spec))
    is_running = any(task.status.state is TaskState.RUNNING for task in draft.state.tasks_of(old.id))
    lenders = [entry.removesuffix(":ro") for entry in keys.volumes_from]
    if is_running and not desired.is_job and (lender := _first_replaced(draft, lenders)):
        spec["TaskTemplate"]["ForceUpdate"] += 1
        return f"it is replaced with {lender}, whose volumes it has"
    if dependency := _first_replaced(draft, keys.restart_with):
        note = f"it restarts after {dependency}, as `depends_on` asks"
    elif not is_running and not desired.is_job and _starts_owner(draft, old):
        note = "it had stopped with the service whose namespaces it shares, and starts again"
    else:
        note = _revival(draft, old, desired)
    if note:  # the tasks keep their containers if nothing else changes
        spec["TaskTemplate"]["ForceUpdate"] += (
            RESTART_STEP if compose.restarts_in_place(desired.labels) else 1
        )
    return note


def _first_replaced(draft: Draft, names: Collection[str]) -> str:
    """Return the first of these services whose tasks the deployment changes, or ""."""
    for step in draft.steps:
        if step.kind != "service" or step.name not in names:
            continue
        if step.restarts and not all(map(jobs.is_label, step.differences)):
            return step.name
    return ""


def _starts_owner(draft: Draft, sharer: Service) -> bool:
    """Return whether the deployment starts the stopped service whose namespaces `sharer` is waiting for."""
    owner = shared_in(sharer.view.task_template).owner
    if not owner or count_finished_slots(draft.state, sharer):
        return False
    steps = (step for step in draft.steps if step.kind == "service" and step.name.lower() == owner.lower())
    return any(item.path == "TaskTemplate.ForceUpdate" for step in steps for item in step.differences)


def _revival(draft: Draft, old: Service, desired: ServiceSpec) -> str:
    """Return a note if a service that has ended is to start again, or "".

    As under Compose, a deployment starts a service that its `restart` policy has left stopped, unless it has
    completed. A change to `restart: always` also needs a forced update: it is Swarm's default, so it changes
    no task's template.
    """
    if desired.name in draft.stack.optional and compose.restarts_in_place(desired.labels):
        # A server exits with 0 when it is shut down, which does not mean that it has completed.
        is_server = bool(desired.ports or desired.routes)
        if any(
            is_server or task.status.state is not TaskState.COMPLETE for task in final_tasks(draft.state, old)
        ):
            return "it had stopped, and starts again"
    if not is_undecided(old.view) or is_undecided(desired) or not count_finished_slots(draft.state, old):
        return ""
    if desired.task_template.restart_policy.condition not in ("", "any"):
        return ""
    return "it had completed, and from now on is restarted whenever it exits"
