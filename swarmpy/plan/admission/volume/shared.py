"""Admission of services with shared volumes: which volumes a command makes shared, and the warnings."""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.model import storage
from swarmpy.model.choices import ONE_FOLDER
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels.compose import is_from_compose
from swarmpy.model.labels.volumes import AUTO, SHARED
from swarmpy.model.objects import Service
from swarmpy.plan import constraints
from swarmpy.plan.volume_lifecycle import inference
from swarmpy.plan.volumes.affinity import (
    affinity_of,
    owners,
    protects_data,
    shared_by,
    spreads_on_purpose,
    stays_at_one,
    stays_local,
)
from swarmpy.plan.volumes.shared import is_database
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState


def infer(state: ClusterState, new: Service) -> Service:
    """Return `new` with the volumes that it shares once its spec is in effect."""
    if not new.view.task_template.container.mounts:
        return new
    return replace(new, shared_volumes=inference.shared_volumes(state, replace(new, held=None, canary=None)))


def check_database(state: ClusterState, old: Service | None, new: Service) -> None:
    """Reject several replicas of a Compose file's database that would write to one folder.

    Raises FailedPrecondition.
    """
    if not is_from_compose(new.view.labels) or not is_database(state, new):
        return
    if folders := _folders_of_replicas(state, new) - (_folders_of_replicas(state, old) if old else set()):
        raise FailedPrecondition(
            f"service {new.name} looks like a database, and its replicas would corrupt each other's files in "
            f"{listed(folders)}: keep one replica, or put {{{{.Task.Slot}}}} in the volume's name. If they "
            f"can share that folder, run '{ONE_FOLDER.command(new.name)}' first"
        )


def _folders_of_replicas(state: ClusterState, service: Service) -> set[str]:
    """Return the sources that several replicas write to, unless the spec asks for a copy on each node."""
    if service.view.is_global or stays_at_one(service):
        return set()
    strength = affinity_of(state, service)
    if strength != SHARED and (strength != AUTO or spreads_on_purpose(service.view)):
        return set()
    mounts = (one for one in service.view.task_template.container.mounts if one.source and one.may_store_data)
    data = (one for one in mounts if one.type != "bind" or one.may_be_data)
    return {one.source for one in data if one.type != "bind" or storage.may_be_folder(one.target)}


def sharing_warnings(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Warn about volumes that the replicas begin to share, replicas that cannot run on that volume's node,
    and volumes of which each node gets a separate copy.
    """
    if not new.view.task_template.container.mounts:
        return
    known = [item.name for item in old.shared_volumes if item.reason in ("label", "replicas")] if old else []
    for item in new.shared_volumes:
        if item.reason == "replicas" and item.name not in known:
            yield f"the replicas share volume {item.name}, so all tasks that mount it run on one node"
    yield from _excess_replicas(state, new)
    if old is not None and stays_at_one(old) and protects_data(state, old):
        return  # single_writer.py refuses that, or warns
    for name in sorted(_separate_volumes(state, new) - (_separate_volumes(state, old) if old else set())):
        yield (
            f"replicas on different nodes get separate copies of volume {name}: to give them one directory "
            "on one node, set --volume-affinity shared; to give each its own, put {{.Task.Slot}} in its name"
        )


def _separate_volumes(state: ClusterState, service: Service) -> set[str]:
    """Return the volumes of which each node gets its own copy, although no setting asks for that."""
    spec = service.view
    if affinity_of(state, service) != AUTO or spec.mode.api_name != "replicated" or stays_at_one(service):
        return set()
    if spreads_on_purpose(service.view) and not spec.routes:
        return set()
    mounted = inference.common_volumes(state, service).values()
    local = [one for one in mounted if stays_local(state, one)]
    shared = service.shared_names.union(shared_by(state.services))
    if any(one.name in shared or owners(state, service, one) for one in local):
        return set()  # that volume keeps the replicas together
    expressions = spec.task_template.placement.constraints
    if expressions and sum(constraints.node_matches(expressions, node) for node in state.nodes) <= 1:
        return set()
    return {one.name for one in local if one.writable}


def _excess_replicas(state: ClusterState, new: Service) -> Iterator[str]:
    limit = new.view.task_template.placement.max_replicas
    if new.view.mode.api_name != "replicated" or not 0 < limit < new.view.replicas:
        return
    mounted = inference.common_volumes(state, new)
    if names := [name for name in new.shared_names & mounted.keys() if stays_local(state, mounted[name])]:
        yield (
            f"only {limit} of {new.view.replicas} replicas can run, because all belong on the node of the "
            f"shared volume {listed(names)}: remove the limit of replicas per node"
        )
