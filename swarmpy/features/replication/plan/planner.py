"""The leader's planner: from the cluster state and the nodes' reports to the changes that are due."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace as replace_field

from msgspec.structs import replace

from swarmpy.features.replication.plan import (
    adoption,
    conversion,
    evidence,
    holds,
    placement,
    protocol,
    status,
)
from swarmpy.features.replication.plan.situation import Decision, Rule, Situation
from swarmpy.model import ids
from swarmpy.model.labels.replication import declared_sizes
from swarmpy.model.lifecycle import TaskState, holds_resources
from swarmpy.model.objects import ReplicatedVolume
from swarmpy.model.objects.tasks import FENCED_LABEL
from swarmpy.model.streams.replicas import NodeReport
from swarmpy.plan import pause
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.orchestrator.enforcer import evict, is_evicted
from swarmpy.plan.orchestrator.slots import retire
from swarmpy.plan.pipeline.reconcile import coalesce
from swarmpy.plan.volumes.affinity import sharers
from swarmpy.plan.volumes.mounts import is_plain, node_name, task_volumes, tasks_using
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState


def plan(now: int, state: ClusterState, reports: Mapping[str, NodeReport], seed: str) -> tuple[Change, ...]:
    """Return the changes that are due, with at most one decision for each volume. `seed` is random."""
    draft, changes = state, list[Change]()

    def add(more: Iterable[Change]) -> None:
        nonlocal draft
        if found := list(more):
            changes.extend(found)
            draft = draft.with_changes(found, at=now)

    if learned := adoption.learn(state, reports):
        return tuple(learned)
    add(_declared(draft))
    for volume in sorted(draft.replicated_volumes, key=lambda item: (item.name, item.id)):
        add(_advance(Situation(now, draft, volume, reports, seed)))
        latest = draft.replicated_volumes.get(volume.id)
        add(holds.maintain(now, draft, latest or replace(volume, step="")))
        if latest is not None and latest.is_active and not latest.unconfirmed:
            add(_evict_strays(draft, latest))
            for task in placement.spared_tasks(draft, latest):
                add(pause.unless_paused(draft, task, f"its node's copy of volume {latest.name} has failed"))
    return coalesce(state, changes)


def _rules(volume: ReplicatedVolume) -> tuple[Rule, ...]:
    """Return the rules for a volume, most urgent first."""
    if not volume.is_live:
        return ()
    if volume.unconfirmed:
        return (adoption.confirm,)
    if volume.phase == "converting":
        return conversion.place, conversion.start_over, conversion.abort, conversion.advance
    return (
        protocol.drop_bad_secondary,
        protocol.drop_bad_primary,
        protocol.end_fencing,
        protocol.begin_fencing,
        evidence.fence_sick_primary,
        conversion.abort,
        protocol.grant_isolation,
        protocol.accept_secondary,
        conversion.advance,
        placement.begin_switchover,
        placement.replace_secondary,
    )


def _advance(it: Situation) -> list[Change]:
    stored = it.volume
    it = replace_field(it, volume=status.updated(it))
    for rule in _rules(it.volume):
        if (decision := rule(it)) is not None and decision.volume != it.volume:
            return commit(it.now, it.state, it.volume, decision)
    if not (it.volume.is_live or it.volume.copies or it.volume.discarded):
        return [Delete("replicated-volume", stored.id, f"the copies of volume {stored.name} are deleted")]
    return [Put(it.volume, f"volume {stored.name} has a new status")] if it.volume != stored else []


def commit(now: int, state: ClusterState, old: ReplicatedVolume, decision: Decision) -> list[Change]:
    """Return the changes for a decision, which begins a new epoch."""
    volume = replace(decision.volume, epoch=decision.volume.epoch + 1)
    held = [holds.take(now, state, volume)] if volume.step == "stopping" != old.step else []
    has_moved = old.is_active and volume.is_active and volume.node_id != old.node_id
    fenced = list(_fence_tasks(now, state, old)) if has_moved else []
    return [Put(volume, f"volume {volume.name}: {decision.cause}"), *decision.changes, *held, *fenced]


def _fence_tasks(now: int, state: ClusterState, old: ReplicatedVolume) -> Iterator[Change]:
    """Take the old primary's tasks out of service, whether or not their node ever stops them.

    They keep their addresses until it does, since their containers may still exist.
    """
    for task in tasks_using(state, old.name, old.node_id):
        fenced = replace(retire(task, now), labels=task.labels | {FENCED_LABEL: old.name})
        yield Put(fenced, f"task {task.name} shut down: volume {old.name} has failed over")


def resized(volume: ReplicatedVolume, size: int) -> ReplicatedVolume:
    """Return the volume with another size. It never gets smaller than what a copy has reserved."""
    if volume.phase == "converting" and not volume.unconfirmed:
        again = replace(conversion.without_copies(volume), size=size, failed_at=0, error="")
        return volume if size == volume.size else again
    return replace(volume, size=max(size, smallest_size(volume)))


def smallest_size(volume: ReplicatedVolume) -> int:
    """Return the size below which an active volume cannot go."""
    return max(volume.capacity, *(copy.reserved for copy in volume.copies), 0) or volume.size


def declarations(state: ClusterState) -> dict[str, int]:
    """Return the largest size that a service which mounts it asks for, by volume name."""
    sizes: dict[str, int] = {}
    for name, mounts in sharers(state.services).items():
        asked = (declared_sizes(service.view.labels).get(name, 0) for service, one in mounts if is_plain(one))
        if size := max(asked, default=0):
            sizes[name] = size
    return sizes


def mount_labels(state: ClusterState, name: str) -> dict[str, str]:
    """Return the labels with which a task's mount would create the Engine's volume."""
    mounts = sharers(state.services).get(name, ())
    return next((dict(one.labels) for _, one in mounts if one.labels), {})


def _declared(state: ClusterState) -> Iterator[Change]:
    """Yield the changes to replicated volumes that the services' labels ask for.

    A label begins a conversion or changes the size. Its removal cancels only what has no data yet.
    """
    sizes = declarations(state)
    for name, size in sorted(sizes.items()):
        cause = f"a service asks for volume {name} to be replicated"
        if (volume := state.replicated_named(name)) is None:
            key, labels = ids.derive_id("replicated", name, state.version), mount_labels(state, name)
            yield Put(ReplicatedVolume(id=key, name=name, size=size, declared=size, labels=labels), cause)
        elif volume.declared != size and not volume.unconfirmed:
            yield Put(replace(resized(volume, size), declared=size, epoch=volume.epoch + 1), cause)
    for volume in state.replicated_volumes:
        if (
            volume.phase == "converting"
            and volume.declared
            and volume.name not in sizes
            and not volume.unconfirmed
        ):
            cancelled = replace(conversion.without_copies(volume), phase="removed", epoch=volume.epoch + 1)
            yield Put(cancelled, f"no service asks for volume {volume.name} to be replicated")


def _evict_strays(state: ClusterState, volume: ReplicatedVolume) -> Iterator[Change]:
    """Evict the tasks that got a node before the primary went elsewhere, or turned out to be unusable.

    Their replacements wait in the scheduler, which says what to do.
    """
    is_stuck = _needs_a_person(state, volume)
    for service_id in sorted({task.service_id for task in placement.tasks_of(state, volume.name)}):
        for task in state.tasks_of(service_id):
            is_live = task.desired <= TaskState.RUNNING and holds_resources(task.status.state)
            if not is_live or is_evicted(task) or task.only_pulls:
                continue
            is_up = is_reachable(state.nodes.get(task.node_id))
            if not is_up or volume.name not in task_volumes(state, task, task.node_id):
                continue
            if task.node_id != volume.node_id:
                yield evict(
                    task, f"volume {volume.name} is served by node {node_name(state, volume.node_id)}"
                )
            elif is_stuck and task.status.state < TaskState.RUNNING:
                yield evict(task, f"volume {volume.name} has no copy that can be promoted")


def _needs_a_person(state: ClusterState, volume: ReplicatedVolume) -> bool:
    """Return whether the primary cannot serve, and no report of the secondary is about to change that."""
    other = volume.secondary
    may_report = other is not None and other.current and is_reachable(state.nodes.get(other.node_id))
    return not (volume.serving or volume.forced or may_report) and volume.copies[0].state in (
        "failed",
        "unverified",
    )
