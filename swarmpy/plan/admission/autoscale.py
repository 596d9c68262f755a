"""Admission for autoscaled services: the autoscaler's command, and users' updates beside it."""

import math
from typing import Any

import msgspec
from msgspec.structs import replace

from swarmpy.model.commands import AutoscaleService, Result, UpdateService
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, NotFound, OutOfSequence
from swarmpy.model.labels import autoscale
from swarmpy.model.objects import AutoscaleDecision, AutoscaleStatus, Service
from swarmpy.model.specs import ServiceSpec, parse_spec
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.plan.lookup.autoscale_policy import (
    TOLERANCE,
    adopt_spec,
    policy_of,
    targets,
    with_replicas,
)
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

MAX_DECISIONS = 5
"""The number of past decisions that a service keeps."""


def admit(now: int, state: ClusterState, command: AutoscaleService) -> Admitted:
    """Record the autoscaler's count and status. Raises ClusterError if the service changed meanwhile."""
    service = state.services.get(command.service)
    if service is None:
        raise NotFound(f"service {command.service} not found")
    if command.version != service.version:
        raise OutOfSequence
    status = service.autoscale or AutoscaleStatus()
    reason = command.reason
    decisions = status.decisions
    if command.replicas != service.view.replicas:
        decision = AutoscaleDecision(at=now, old=service.view.replicas, new=command.replicas, reason=reason)
        decisions = (*decisions, decision)[-MAX_DECISIONS:]
        reason = ""
    status = AutoscaleStatus(
        state=command.state,
        reason=reason,
        since=now,
        decisions=decisions,
        base_version=status.base_version or service.version,
    )
    scaled = replace(with_replicas(service, command.replicas), autoscale=status)
    return [Put(scaled, "service autoscale")], Result(id=service.id)


def check_targets(spec: ServiceSpec) -> None:
    """Reject a valid label whose targets the spec's resources rule out. Raises InvalidArgument."""
    if autoscale.LABEL not in spec.labels:
        return
    for target in targets(spec, autoscale.parse(spec.labels[autoscale.LABEL])):
        setting = f"autoscale target {target.resource}={target.percent}"
        if not target.base:
            raise InvalidArgument(
                f"{setting} is a percentage of the memory reservation or limit, and the service has neither: "
                "set --reserve-memory or --limit-memory (deploy.resources in a stack file)"
            )
        highest = math.floor(100 * target.limit / target.base / (1 + TOLERANCE))
        if target.limit and target.percent > highest:
            raise InvalidArgument(
                f"{setting} would never add a replica, because the {target.resource} limit keeps usage from "
                f"exceeding it by {TOLERANCE:.0%}: use at most {highest}, or raise the limit"
            )


def is_in_sequence(service: Service, version: int, spec: ServiceSpec) -> bool:
    """Return whether `spec`, based on `version`, overwrites no change that its sender has not seen.

    The autoscaler's changes do not count while the spec keeps autoscaling on, because they are preserved.
    Nor does the progress of a canary, or a verdict on an update's requests.
    """
    base = service.autoscale.base_version if service.autoscale and policy_of(spec) else 0
    progress = service.active_canary.base_version if service.active_canary else 0
    oldest = min(base or service.version, progress or service.version, service.unjudged_version)
    return oldest <= version <= service.version


def check_not_scaling(service: Service, updated: Service, command: UpdateService) -> None:
    """Reject an update that changes only an autoscaled service's replica count. Raises FailedPrecondition.

    A client that scales sends back the spec that it read, so that spec has the `Runtime` that admission adds.
    A spec from `docker stack deploy` has no `Runtime`, and passes: its count is only the initial one.
    """
    old = service.requested.view
    sent = parse_spec(command.spec)
    asked = ((sent.get("Mode") or {}).get("Replicated") or {}).get("Replicas", old.replicas)
    if not policy_of(old) or asked == old.replicas or not sent["TaskTemplate"].get("Runtime"):
        return
    if _comparable(old) != _comparable(updated.view):
        return
    decisions = service.autoscale.decisions if service.autoscale else ()
    if command.version != service.version and any(decision.old == asked for decision in decisions):
        return  # the autoscaler has changed the count since the sender read it
    raise FailedPrecondition(
        f"service {service.name} is autoscaled, so its replica count cannot be set to {asked}: change min "
        f"and max in the label {autoscale.LABEL}, or remove that label"
    )


def _comparable(spec: ServiceSpec) -> Any:
    """Return the spec without what Docker's CLI changes unasked: empty sections and the order of lists."""

    def reduced(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: kept for key, item in value.items() if (kept := reduced(item))}
        return sorted(repr(reduced(item)) for item in value) if isinstance(value, list | tuple) else value

    return reduced(msgspec.to_builtins(spec))


def settle_count(
    old: Service | None, new: Service, sent: ServiceSpec, *, stale: bool = False
) -> tuple[Service, tuple[str, ...]]:
    """Return a created or updated service with its actual replica count, and a warning if the spec asked for
    another count.

    `sent` is the spec before defaults were applied. If it is `stale`, its count may be an earlier one of the
    autoscaler's.
    """
    asked = sent.mode.replicated.replicas if sent.mode.replicated else None
    keeps = old is not None and (asked is None or policy_of(old.view) is not None)
    source = old if old and keeps else new
    settled = adopt_spec(new, source.view.replicas)
    count = settled.view.replicas
    unchanged = old.view.replicas if old else 1
    if stale or asked in (None, count, unchanged):
        return settled, ()
    return settled, (
        f"service {new.name} is autoscaled, so it runs {count} replicas instead of {asked}: change min and "
        f"max in the label {autoscale.LABEL}, or remove that label",
    )


COMMANDS = (Declaration(AutoscaleService, admit, audit=ROUTINE),)
