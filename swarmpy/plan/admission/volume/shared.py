"""Admission of services with shared volumes: what a command makes shared, and what it says about that."""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from swarmpy.model.labels import dependencies
from swarmpy.model.labels.volumes import SHARED
from swarmpy.model.objects import Service, SharedVolume
from swarmpy.plan.volume_lifecycle import inference
from swarmpy.plan.volumes.affinity import affinity_of, protects_data, shared_by, stays_local
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.shared import current_copies
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState


def infer(state: ClusterState, old: Service | None, new: Service) -> Service:
    """Return `new` with the volumes that it shares once its spec is in effect."""
    if not _has_mounts(new):
        return new
    released = replace(new, held=None, canary=None)
    volumes = inference.shared_volumes(state, released, _new_names(state, old, released))
    changed = _effects(state, replace(released, shared_volumes=volumes))
    return replace(new, shared_volumes=changed[new.id].shared_volumes)


def _has_mounts(service: Service) -> bool:
    return bool(service.view.task_template.container.mounts)


def _may_cause_sharing(service: Service) -> bool:
    """Return whether the service mounts a volume, or can put another service behind a route."""
    return _has_mounts(service) or bool(dependencies.required(service.view.labels))


def _effects(state: ClusterState, new: Service) -> dict[str, Service]:
    """Return `new` and the services whose shared volumes the planner changes once it is stored, by ID."""
    new = replace(new, held=None, canary=None)
    services = [new, *inference.outdated(state.with_changes([Put(new)]))]
    return {service.id: service for service in services}


def _new_names(state: ClusterState, old: Service | None, new: Service) -> set[str]:
    """Return the volumes for which the service counts as new. Those of a single writer never do."""
    names = inference.written_volumes(state, new)
    if old is None or not protects_data(state, old) or not (old.view.routes or inference.stays_at_one(old)):
        return names
    return names - {name for name in inference.written_volumes(state, old) if state.volumes_named(name)}


def sharing_warnings(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Say which volumes become shared, what stands in the way, and where replicas get separate copies."""
    if not _may_cause_sharing(new):
        return
    changed = _effects(state, new)
    planned = state.with_changes([Put(service) for service in changed.values()])
    yield from _announcements(state, planned, changed.values())
    yield from _obstacles(state, new)
    if old is not None and inference.stays_at_one(old) and protects_data(state, old):
        return  # single_writer.py refuses that, or warns
    known = inference.separate_volumes(state, old) if old is not None else set()
    yield from map(_separate_copies, sorted(inference.separate_volumes(planned, new) - known))


def announcements(state: ClusterState, new: Service) -> dict[str, tuple[str, str]]:
    """Return the warnings about the volumes that `new` makes shared, each with its service and volume."""
    if not _may_cause_sharing(new):
        return {}
    changed = _effects(state, new).values()
    return _announcements(state, state.with_changes([Put(service) for service in changed]), changed)


def _announcements(
    before: ClusterState, after: ClusterState, services: Iterable[Service]
) -> dict[str, tuple[str, str]]:
    found = {}
    for service in services:
        old = before.services.get(service.id)
        for item in service.shared_volumes:
            if item.reason != "label" and (old is None or item.name not in old.shared_names):
                found[_announcement(after, service, item)] = (service.name, item.name)
    return found


def _announcement(state: ClusterState, service: Service, item: SharedVolume) -> str:
    reason = inference.describe_reason(state, service, item)
    return (
        f"service {service.name} gets the affinity shared for volume {item.name}, because {reason}: all "
        "tasks that mount it run on one node, and may use it at the same time; if only one may, as with a "
        "database, keep one replica and set --volume-affinity required"
    )


def _obstacles(state: ClusterState, new: Service) -> Iterator[str]:
    mounted = inference.common_volumes(state, new)
    if not mounted and affinity_of(state, new) == SHARED:
        yield "the affinity shared has no effect, because the tasks mount no volume under a common name"
    names = sorted(name for name in new.shared_names & mounted.keys() if stays_local(state, mounted[name]))
    if new.view.mode.api_name != "replicated":
        return
    for name in names:
        copies = current_copies(state, name)
        if len(copies) > 1:
            nodes = listed(node_name(state, item.node_id) for item in copies)
            yield (
                f"volume {name} has diverged copies on nodes {nodes}, and each replica keeps its own until "
                f"you choose one with 'swarmpy volume use --node NODE {name}'; nothing is merged"
            )
    if names and 0 < (limit := new.view.task_template.placement.max_replicas) < new.view.replicas:
        yield (
            f"only {limit} of {new.view.replicas} replicas can run, because all belong on the node of the "
            f"shared volume {listed(names)}: remove the limit of replicas per node"
        )


def obsolete_warnings(state: ClusterState) -> set[str]:
    """Return the warnings about separate copies of the volumes that are shared, or are about to be."""
    planned = state.with_changes([Put(service) for service in inference.outdated(state)])
    return set(map(_separate_copies, shared_by(planned.services)))


def _separate_copies(name: str) -> str:
    """Return the warning that replicas do not see each other's files in a volume."""
    return (
        f"replicas on different nodes get separate copies of volume {name}: to give them one directory on "
        "one node, set --volume-affinity shared; to give each its own, put {{.Task.Slot}} in its name"
    )
