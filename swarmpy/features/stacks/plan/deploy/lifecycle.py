"""Gives the services of a Compose file the labels by which they live as under Compose."""

from typing import Any

from swarmpy.features.stacks.plan.deploy.draft import Draft
from swarmpy.model.labels import completion, compose
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.model.specs import ServiceSpec, compact_json, service_view
from swarmpy.plan import levels
from swarmpy.plan.lookup.predecessors import RESTART_STEP
from swarmpy.plan.orchestrator.completion import is_undecided
from swarmpy.plan.orchestrator.progress import count_finished_slots, final_tasks


def add_labels(draft: Draft, spec: dict[str, Any]) -> None:
    """Add the labels to a spec that was made from a Compose file, unless the file sets them itself."""
    keys = draft.stack.optional.get(spec["Name"])
    if keys is None or draft.stack.has_stored_specs:
        return
    view = service_view(compact_json(spec))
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


def revival(draft: Draft, old: Service, desired: ServiceSpec) -> str:
    """Return a note if a service that has ended is to start again, or "".

    As under Compose, a deployment starts one that its `restart` has left down, unless it has completed.
    `restart: always` changes no task's template, because it is Swarm's default.
    """
    if desired.name in draft.stack.optional and compose.restarts_in_place(desired.labels):
        is_server = bool(desired.ports or desired.routes)  # it exits with 0 at a shutdown
        if any(
            is_server or task.status.state is not TaskState.COMPLETE for task in final_tasks(draft.state, old)
        ):
            return "it had stopped, and starts again"
    if not is_undecided(old.view) or is_undecided(desired) or not count_finished_slots(draft.state, old):
        return ""
    if desired.task_template.restart_policy.condition not in ("", "any"):
        return ""
    return "it had completed, and from now on is restarted whenever it exits"


def restart(spec: dict[str, Any], desired: ServiceSpec) -> None:
    """Make an update replace the tasks. They keep their containers if nothing else changes."""
    spec["TaskTemplate"]["ForceUpdate"] += RESTART_STEP if compose.restarts_in_place(desired.labels) else 1
