"""The problems and risks of replicated volumes."""

from collections.abc import Iterator
from functools import partial

from swarmpy.features.replication.plan import placement
from swarmpy.model.choices import SCRATCH
from swarmpy.model.kinds import SERVICE
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.replication import format_size
from swarmpy.model.objects import ReplicatedVolume, Service
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.problem_types import Facts, Problem, Severity
from swarmpy.plan.problems.risks import of_service
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.volumes import data, durability, replica_notes, replicas
from swarmpy.plan.volumes.affinity import has_one_replica, protects_data, sharers
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState

FULL_PERCENT = 85
CRITICAL_PERCENT = 95
_SEE = "see 'swarmpy volume ls'"


def _problem(
    volume: ReplicatedVolume, kind: str, severity: Severity, label: str, detail: str, fix: str
) -> Problem:
    return Problem(
        kind=kind,
        subject=volume.id,
        name=volume.name,
        severity=severity,
        label=label,
        detail=detail,
        fix=fix,
        link="volumes",
        stack=volume.labels.get(NAMESPACE_LABEL, ""),
    )


def volume_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the volumes that lack two current and safe copies, are damaged or full, or cannot change."""
    for volume in facts.state.replicated_volumes:
        if volume.is_active:
            yield from _copy_problems(facts.state, volume)
            yield from _storage_problems(facts.state, volume)
            yield from _damage_problems(volume)
            yield from _size_problems(volume)
        is_changing = volume.phase in ("converting", "reverting")
        if is_changing and (error := replica_notes.obstacle(facts.now, volume)):
            fix = f"remove the cause, and it is tried again; {_SEE}"
            yield _problem(volume, "volume-conversion", "warning", "Not converted", error, fix)


def _copy_problems(state: ClusterState, volume: ReplicatedVolume) -> Iterator[Problem]:
    problem = partial(_problem, volume, "volume-copies")
    good = [copy for copy in volume.copies if replica_notes.is_current(state, volume, copy)]
    detail = replica_notes.describe_copies(state, volume) + (f"; {volume.error}" if volume.error else "")
    if not good:
        yield problem(
            "critical", "No current copy", detail, "start its nodes, or see 'swarmpy explain' for its service"
        )
    elif len(good) == 1:
        fix = "bring the other copy's node back or add a node; after ten minutes, a new copy is made"
        is_syncing = any(
            copy.state == "syncing" and is_reachable(state.nodes.get(copy.node_id)) for copy in volume.copies
        )
        yield problem("warning", "Down to one copy", detail, "wait for the resync" if is_syncing else fix)
    elif volume.copies[0].error and not volume.serving:
        yield problem(
            "critical", "Not in service", detail, f"see the log of node {volume.copies[0].node_name}"
        )


def _storage_problems(state: ClusterState, volume: ReplicatedVolume) -> Iterator[Problem]:
    """Yield a problem if a copy is on an unsafe file system.

    The advice moves the secondary first, so that the tasks restart only once, and on a safe copy.
    """
    nodes = [state.nodes[copy.node_id] for copy in volume.copies if durability.is_unsafe(state, copy)]
    if not nodes:
        return
    places = " and ".join(f"{node.hostname} ({durability.file_system(node)})" for node in nodes)
    detail = f"a power cut may lose confirmed writes on {places}, and a full disk may fail the copy"
    drain = f"take a snapshot and run 'swarmpy node update --availability drain {nodes[-1].hostname}'"
    target = placement.safe_target(state, volume)
    if target is None:
        fix = f"add a node that can run its tasks, with room on ext4 or XFS; then {drain}"
    elif replica_notes.has_two_current_copies(state, volume):
        fix = f"{drain}, which moves that copy to {target.hostname}"
    else:
        fix = f"wait until 'swarmpy volume ls' shows two current copies; then {drain}"
    yield _problem(volume, "volume-unsafe", "warning", "Unsafe file system", detail, fix)


def _damage_problems(volume: ReplicatedVolume) -> Iterator[Problem]:
    if volume.copies[0].is_damaged:
        detail = "an ext4 error on both copies has not been repaired, so files may be missing or unreadable"
        fix = (
            "switch copies with 'swarmpy volume use', which checks it; if the error stays, see "
            '"Repair a damaged file system" in the manual'
        )
        yield _problem(volume, "volume-damaged", "critical", "Damaged file system", detail, fix)


def _size_problems(volume: ReplicatedVolume) -> Iterator[Problem]:
    failing = [copy for copy in volume.copies if copy.is_failing and copy.reserved]
    if volume.capacity and volume.capacity < volume.size and failing:
        detail = f"node {failing[0].node_name}: {failing[0].error}"
        fix = "remove the cause, such as a lack of space on that node, and it is tried again"
        yield _problem(volume, "volume-growth", "warning", "Cannot grow", detail, fix)
    if volume.used_percent > FULL_PERCENT:
        severity: Severity = "critical" if volume.used_percent >= CRITICAL_PERCENT else "warning"
        detail = f"{volume.used_percent}% of its {format_size(volume.capacity)} are used"
        grow = f"swarmpy volume replicate {volume.name} --size {format_size(2 * volume.capacity)}"
        fix = "raise the size under x-replicated" if volume.declared else f"run '{grow}'"
        yield _problem(volume, "volume-full", severity, "Nearly full", detail, fix)


def image_data(facts: Facts) -> Iterator[Problem]:
    """Yield the services that keep a stack from failing over, because of volumes that their image declares.

    A stack is reported only if it has replicated volumes, and no other data ties it to a node.
    """
    state = facts.state
    live = (volume for volume in state.replicated_volumes if volume.is_active)
    stacks = {stack_of(service) for one in live for service, _ in sharers(state.services).get(one.name, ())}
    for stack in sorted(stacks - {""}):
        tied = {service.name: _local_data(state, service) for service in owned(state, SERVICE, stack)}
        if any(item.kind != "image" for items in tied.values() for item in items):
            continue
        for service in owned(state, SERVICE, stack):
            if paths := sorted(item.target for item in tied[service.name]):
                detail = (
                    f"stack {stack} has replicated volumes, but would wait for the data in {listed(paths)}"
                )
                fix = (
                    f"mount a replicated volume at {paths[0]}, or if it is only a cache, run "
                    f"'{SCRATCH.command(service.name, paths[0])}'"
                )
                yield of_service("volume-failover", service, "Cannot fail over", detail, fix)


def _local_data(state: ClusterState, service: Service) -> list[data.Storage]:
    """Return the unreplicated data that ties a service with one replica to its node."""
    if service.view.is_job or not has_one_replica(service) or not protects_data(state, service):
        return []
    mounts = data.classify(state, new_task(state.at, state, service, 1, origin="volume"))
    own = (item for item in mounts if item.holds_data and item.source and item.kind != "remote")
    return [item for item in own if not replicas.active(state, item.source)]


def risks(facts: Facts) -> Iterator[Problem]:
    """Yield the volumes that are replicated in cleartext, or whose tasks also need a plain volume."""
    state = facts.state
    for volume in (item for item in state.replicated_volumes if item.is_active):
        nodes = [node for copy in volume.copies if (node := state.nodes.get(copy.node_id))]
        if len(nodes) > 1 and not all(node.tunnel_address for node in nodes):
            detail = f"its data travels between {listed(node.hostname for node in nodes)} in cleartext"
            fix = "unless that network is trusted, run 'swarmpy swarm update --underlay wireguard'"
            yield _problem(volume, "volume-cleartext", "warning", "Replication is not encrypted", detail, fix)
        plain = [
            name for name in placement.companions(state, volume.name) if not replicas.active(state, name)
        ]
        if plain:
            detail = f"its tasks also need volume {listed(plain)}, and would wait for the node that has that"
            fix = f"run 'swarmpy volume replicate {plain[0]} --size SIZE', or add x-replicated to it"
            yield _problem(volume, "volume-companion", "warning", "Cannot fail over", detail, fix)
