"""Gives the services of a Compose file the labels by which they live as under Compose."""

from typing import Any

from swarmpy.features.stacks.plan.deploy.draft import Draft
from swarmpy.model.labels import completion, compose
from swarmpy.model.objects import Service
from swarmpy.model.specs import ServiceSpec, compact_json, service_view
from swarmpy.plan import levels
from swarmpy.plan.orchestrator.completion import is_undecided
from swarmpy.plan.orchestrator.progress import count_finished_slots
from swarmpy.state.cluster_state import ClusterState


def add_labels(draft: Draft, spec: dict[str, Any]) -> None:
    """Add the labels to a spec that was made from a Compose file, unless the file sets them itself."""
    keys = draft.stack.optional.get(spec["Name"])
    if keys is None:
        return
    view = service_view(compact_json(spec))
    labels = {}
    if keys.may_complete and not (view.routes or view.is_job):
        labels[completion.LABEL] = "true"
    if levels.gate_is_open(draft.state):
        labels[compose.LABEL] = "true"
        if keys.restart_in_place and not view.is_job:
            labels[compose.IN_PLACE_LABEL] = "true"
    spec["Labels"] = labels | (spec.get("Labels") or {})


def revival(state: ClusterState, old: Service, desired: ServiceSpec) -> str:
    """Return a note if a service that has completed is now to keep running, or "".

    `restart: always` changes no task's template, because it is Swarm's default.
    """
    if not is_undecided(old.view) or is_undecided(desired) or not count_finished_slots(state, old):
        return ""
    if desired.task_template.restart_policy.condition not in ("", "any"):
        return ""
    return "it had completed, and from now on is restarted whenever it exits"
