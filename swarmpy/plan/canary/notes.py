"""A canary in words, for progress, `explain`, events and the audit log."""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.model.labels import canary as label
from swarmpy.model.objects import Canary, CanaryDecision, Object, Service, VersionFigures
from swarmpy.model.specs import SECOND
from swarmpy.plan.canary import status
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids

PHRASES = {
    "start": "canary started",
    "step": "canary step started",
    "pause": "canary paused",
    "resume": "canary resumed",
    "promote": "canary promoted",
    "abort": "canary aborted",
    "replace": "canary replaced",
}


def summary(service: Service, canary: Canary) -> str:
    """Return one line about the step and what it waits for, or about how the canary ended."""
    if not canary.active:
        return f"canary {canary.state}: {canary.reason}"
    step = status.current_step(canary)
    text = f"canary at {canary.percent}%, step {canary.step + 1} of {status.step_count(canary)}"
    if canary.state == "paused":
        text += ", paused"
    elif not canary.step_started_at:
        tasks = status.wanted_tasks(service, canary)
        text += f", starting {tasks} {'task' if tasks == 1 else 'tasks'} for {step.percent}%"
    else:
        text += f", for at least {step.duration / SECOND:g} s" if step.duration else ", until it is promoted"
    return f"{text}: {canary.reason}" if canary.reason else text


def canary_notes(now: int, _state: ClusterState, service: Service) -> Iterator[str]:
    """Yield the lines of `explain` about the service's canary."""
    if service.active_canary is None and status.wants_canary(service.view):
        yield f"the next version starts as a canary, with the steps {service.view.labels[label.LABEL]}"
    if (canary := service.canary) is None:
        return
    if canary.active:
        yield summary(service, canary)
        versions = (("stable", service, canary.stable), ("canary", service.requested, canary.candidate))
        for name, version, figures in versions:
            yield f"{name} version: {version.view.task_template.container.image}{_figures(figures)}"
        if not service.view.routes:
            yield "the service has no route, so only a failing task aborts the canary"
        yield f"`swarmpy service promote {service.name}` rolls it out, and `service abort` removes it"
    for decision in canary.decisions:
        age = (now - decision.at) // SECOND
        phrase = PHRASES[decision.action]
        yield f"{age} s ago, at {decision.percent}%, {phrase}: {decision.reason}"


def _figures(figures: VersionFigures) -> str:
    if not figures.requests:
        return ""
    latency = f", p95 {figures.latency_ms:.0f} ms" if figures.latency_ms else ""
    return f", {figures.errors} errors in {figures.requests} requests{latency}"


def new_decisions(old: Service | None, new: Service | None) -> list[CanaryDecision]:
    """Return the decisions that a change of a service has added."""
    known = old.canary.decisions if old and old.canary else ()
    return [item for item in new.canary.decisions if item not in known] if new and new.canary else []


def decision_fields(canary: Canary, decision: CanaryDecision) -> dict[str, str]:
    """Return the attributes of a decision's event and audit line."""
    fields = {"percent": str(decision.percent), "reason": decision.reason}
    for name, figures in (("stable", canary.stable), ("canary", canary.candidate)):
        if figures.requests:
            fields |= {f"{name}_requests": str(figures.requests), f"{name}_errors": str(figures.errors)}
    return fields


def canary_events(old: ClusterState, new: ClusterState) -> Iterator[tuple[Service, dict[str, str]]]:
    """Yield the service and the attributes of each decision between two cluster states."""
    for key in sorted(changed_ids(old.services, new.services)):
        if (service := new.services.get(key)) is not None and service.canary is not None:
            for decision in new_decisions(old.services.get(key), service):
                yield service, {"decision": decision.action, **decision_fields(service.canary, decision)}


def is_only_progress(old: Object | None, new: Object) -> bool:
    """Return whether a change is one of a canary's step or figures, which is no update of its service."""
    if not (isinstance(old, Service) and isinstance(new, Service) and old.canary and new.canary):
        return False
    same = replace(old, canary=new.canary, version=new.version, updated_at=new.updated_at) == new
    return same and new.canary.active and old.canary.spec == new.canary.spec
