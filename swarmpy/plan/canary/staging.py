"""What admission stores for an update of a service that has canaries.

Like a held update, the candidate is kept beside the spec. Restarts, drains and scaling therefore create
stable tasks without knowing of canaries. Only the replica count and the canary's own label apply at once.
"""

from msgspec.structs import replace

from swarmpy.model.labels import canary as label
from swarmpy.model.objects import Canary, Service, UpdateStatus
from swarmpy.model.specs import compact_json, parse_spec
from swarmpy.plan.canary import obstacles, status
from swarmpy.plan.lookup.autoscale_policy import adopt_spec, with_replicas
from swarmpy.plan.orchestrator.slots import is_template_dirty, spec_parts
from swarmpy.plan.orchestrator.update_failures import note_rollback
from swarmpy.state.cluster_state import ClusterState


def keeps_candidate(old: Service, new: Service) -> bool:
    """Return whether an update during a canary, such as a new replica count, replaces none of its tasks."""
    return old.active_canary is not None and not is_template_dirty(old.requested, *spec_parts(new.spec))


def carry_on(now: int, stable: Service, canary: Canary, new: Service) -> Service:
    """Return what to store for an update to `new` that keeps the candidate."""
    if not status.wants_canary(new.view):
        return promoted(now, new, canary, f"the label {label.LABEL} was removed")
    canary = replace(canary, spec=new.spec, auth=new.auth, base_version=0)
    steps = new.view.labels[label.LABEL]
    if label.parse(steps) != label.parse(canary.steps):
        canary = start_over(now, replace(canary, steps=steps), f"the steps were changed to {steps}")
    return _beside(stable, canary, new)


def start_over(now: int, canary: Canary, reason: str) -> Canary:
    """Return the canary back at its first step."""
    return status.noted(now, replace(status.at_step(canary, 0), base_version=0), "start", reason)


def superseded(now: int, old: Service) -> Canary | None:
    """Return the canary record that remains after an update that does not keep the candidate.

    The record of an aborted canary is dropped. A client that sees an abort can therefore take it for the
    outcome of the latest update.
    """
    if (canary := old.active_canary) is not None:
        return status.ended(now, canary, "replace", "a newer deployment replaced it")
    return old.canary if old.canary is not None and old.canary.state == "promoted" else None


def runs_other_program(old: Service, new: Service) -> bool:
    """Return whether the specs' tasks differ in more than their ports and placement."""
    return bool(is_template_dirty(old, spec_parts(new.spec)[0], spec_parts(old.spec)[1]))


def stage(now: int, state: ClusterState, old: Service, new: Service) -> Service:
    """Return `new`, or `old` with `new` as its canary. Raises ClusterError.

    A service without tasks gets no canary, because there is nothing to compare with.
    """
    if not status.wants_canary(new.view) or old.awaits_start or not (old.view.replicas and new.view.replicas):
        return new
    if not runs_other_program(old, new):
        return new
    obstacles.check(state, None, new)
    just_replaced = new.canary.decisions[-1:] if new.canary and new.canary.state == "replaced" else ()
    canary = Canary(
        spec_version=new.spec_version,
        steps=new.view.labels[label.LABEL],
        spec=new.spec,
        auth=new.auth,
        started_at=now,
        decisions=just_replaced,
    )
    canary = status.noted(now, canary, "start", f"the service was updated, with the steps {canary.steps}")
    return _beside(replace(old, held=None, rolled_back_at=0), canary, new)


def _beside(stable: Service, canary: Canary, new: Service) -> Service:
    """Return the stable service with the canary attached, and the replica count of `new`.

    The stable spec gets the label too, or the update after an abort would go to all replicas.
    """
    if stable.view.labels.get(label.LABEL) != canary.steps:
        labels = {**stable.view.labels, label.LABEL: canary.steps}
        stable = replace(stable, spec=compact_json(parse_spec(stable.spec) | {"Labels": labels}))
    count = new.view.replicas
    return replace(adopt_spec(with_replicas(stable, count), count), canary=canary)


def promoted(now: int, released: Service, canary: Canary, reason: str) -> Service:
    """Return the service with its canary recorded as promoted, and its update started.

    The spec of `released` must already be the candidate's.
    """
    started = UpdateStatus(state="updating", started_at=now, message="update in progress")
    canary = status.ended(now, canary, "promote", reason)
    return replace(released, spec_version=canary.spec_version, update=started, canary=canary)


def aborted(now: int, state: ClusterState, service: Service, canary: Canary, reason: str) -> Service:
    """Return the service without its candidate.

    Docker's clients see an update that was rolled back. As after any automatic rollback there is no previous
    spec, so a script that answers the failure with `service rollback` does not also undo the stable version.
    """
    if service.update is None or service.update.completed_at:  # else the stable tasks are being updated
        message = f"canary aborted: {reason}"
        update = UpdateStatus(state="rollback_completed", started_at=now, completed_at=now, message=message)
        service = replace(service, update=update, previous_spec="", previous_spec_version=0, previous_auth="")
    service = replace(service, canary=status.ended(now, canary, "abort", reason))
    return note_rollback(now, state, adopt_spec(service, service.view.replicas))
