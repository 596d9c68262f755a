"""Reading a service's canary, and recording what happens to it."""

import math
from contextlib import suppress
from typing import Literal

from msgspec.structs import replace

from swarmpy.model.labels import canary as label
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Canary, CanaryAction, CanaryDecision, Service, Task, VersionFigures
from swarmpy.model.specs import ServiceSpec
from swarmpy.state.cluster_state import ClusterState

MAX_DECISIONS = 16
"""The number of past decisions that a canary keeps."""
REQUESTED, ROLLED_BACK = BY_USER = ("requested by a user", "the service was rolled back")
"""The reasons of the decisions that commands make."""
_ENDINGS: dict[str, Literal["promoted", "aborted", "replaced"]] = {
    "promote": "promoted",
    "abort": "aborted",
    "replace": "replaced",
}


def wants_canary(spec: ServiceSpec) -> bool:
    """Return whether the spec asks for canaries. An invalid label in a stored spec counts as absent."""
    if label.LABEL in spec.labels and spec.mode.api_name == "replicated":
        with suppress(ValueError):
            return bool(label.parse(spec.labels[label.LABEL]))
    return False


def with_canaries(state: ClusterState) -> list[tuple[Service, Canary]]:
    """Return the services that have an active canary, each with it, sorted by ID."""
    rows = state.indexes["service", "canary"].get("") or {}
    return [(service, service.canary) for _, service in sorted(rows.items()) if service.canary]


def current_step(canary: Canary) -> label.Step:
    """Return the step that the canary is in, or whose tasks it is starting."""
    return label.parse(canary.steps)[canary.step]


def step_count(canary: Canary) -> int:
    """Return the number of steps."""
    return len(label.parse(canary.steps))


def wanted_tasks(service: Service, canary: Canary) -> int:
    """Return how many tasks carry the step's share with no more load each than the stable ones had."""
    replicas = service.view.replicas
    return min(replicas, max(1, math.ceil(replicas * current_step(canary).percent / 100)))


def live_tasks(state: ClusterState, service: Service) -> list[Task]:
    """Return the service's canary tasks that are not being stopped."""
    tasks = (state.task_map_of(service.id) or {}).values()
    live = (task for task in tasks if task.is_canary and task.desired <= TaskState.RUNNING)
    return sorted(live, key=lambda task: task.slot)


def needs_promotion(now: int, service: Service) -> bool:
    """Return whether the canary has outlasted the monitor period in a step that only a command ends."""
    canary = service.active_canary
    if canary is None or not canary.step_started_at or current_step(canary).duration:
        return False
    return now - canary.step_started_at >= service.requested.view.update.monitor


def noted(now: int, canary: Canary, action: CanaryAction, reason: str) -> Canary:
    """Return the canary with one more decision."""
    decision = CanaryDecision(at=now, action=action, percent=canary.percent, reason=reason)
    return replace(canary, decisions=(*canary.decisions, decision)[-MAX_DECISIONS:])


def ended(now: int, canary: Canary, action: CanaryAction, reason: str) -> Canary:
    """Return the canary after it was promoted, aborted or replaced."""
    canary = noted(now, canary, action, reason)
    return replace(canary, state=_ENDINGS[action], spec="", auth="", reason=reason, ended_at=now)


def at_step(canary: Canary, step: int) -> Canary:
    """Return the canary about to begin a step. Its share does not grow until the step's tasks run."""
    percent = min(canary.percent, label.parse(canary.steps)[step].percent)
    return replace(
        canary,
        step=step,
        step_started_at=0,
        percent=percent,
        reason="",
        advanced_because="",
        stable=VersionFigures(),
        candidate=VersionFigures(),
    )


def with_progress(service: Service, canary: Canary) -> Service:
    """Return the service after a change of its canary that puts no client's update out of sequence."""
    return replace(service, canary=replace(canary, base_version=canary.base_version or service.version))
