"""A manager's calls to the node of a Compose project."""

from collections.abc import Collection

import msgspec

from swarmpy.features.snapshots.port.restic import Restic, ResticError
from swarmpy.features.snapshots.streams.repository import manifests, read_manifest, tolerant_listing
from swarmpy.features.takeover.plan.proposal import Project, node_of
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.model.objects import Node, OldContainer, Takeover
from swarmpy.model.snapshots import SavedVolume, host_of
from swarmpy.model.streams.takeovers import INSPECT, Found, Query
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.releases import local_copies
from swarmpy.plan.volumes.saved import repositories, rest_id
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import OpenStream, call_node
from swarmpy.streams.fan_out import ask_each

MAX_STORED_BYTES = 128 * 1024
"""A project's record is in one Raft log entry, twice, with the steps of its release."""


async def inspect(open_stream: OpenStream, node: Node, name: str) -> Found:
    """Return what the node has of a project. Raises FailedPrecondition."""
    replies = []

    async def ask(target: Node) -> str:
        replies.append(await call_node(open_stream, target, INSPECT, Query(name)))
        found = replies[0]
        if found.project.name != name or found.details.keys() != {one.id for one in found.project.containers}:
            return "its reply is malformed"
        return "it is too large" if len(msgspec.msgpack.encode(found.project)) > MAX_STORED_BYTES else ""

    if problems := await ask_each([node], ask):
        raise FailedPrecondition(
            f"cannot inspect project {name} on node {node.hostname}: {problems[node.id]}"
        )
    return replies[0]


async def find_project(
    open_stream: OpenStream, state: ClusterState, stack: str, files: Collection[str], built: Collection[str]
) -> Project:
    """Return the project that a new stack is to take over. Raises FailedPrecondition."""
    node = node_of(state, stack)
    found = await inspect(open_stream, node, stack)
    if not any(one.is_running for one in found.project.containers):
        raise FailedPrecondition(
            f"no Compose project {stack} runs on node {node.hostname}: leave out the flag"
        )
    return Project(node, found, files, built)


async def check_containers(
    open_stream: OpenStream, state: ClusterState, takeover: Takeover, *, with_data: bool
) -> None:
    """Raise FailedPrecondition rather than remove a stack whose old containers cannot take its place."""
    stack = takeover.id
    if (node := state.nodes.get(takeover.node_id)) is None:
        raise FailedPrecondition(f"the node of project {stack} has left the cluster")
    found = await inspect(open_stream, node, stack)
    if with_data and any(one.is_running for one in found.project.containers):
        raise FailedPrecondition(f"project {stack} runs on that data: run 'docker compose stop' first")
    if gone := removed(takeover, found):
        raise FailedPrecondition(
            f"container {gone[0].name} was removed or replaced. To leave the cluster, run 'swarmpy stack rm "
            f"{stack}', and then 'docker compose up -d' on node {node.hostname}"
        )


def removed(takeover: Takeover, found: Found) -> list[OldContainer]:
    """Return the containers that the take-over has stopped, and that no longer exist."""
    return [one for one in takeover.project.containers if one.is_running and one.id not in found.details]


async def check_data(restic: Restic, state: ClusterState, takeover: Takeover) -> None:
    """Raise FailedPrecondition rather than remove a stack whose data cannot be stored and then replaced."""
    try:
        if require_cluster(state).snapshots is None:
            raise FailedPrecondition("snapshots are off, so the data that it replaces could not be kept")
        await saved_data(restic, state, takeover)
    except FailedPrecondition as error:
        raise FailedPrecondition(f"{error.message}: repair that, or leave out --data") from None


async def saved_data(restic: Restic, state: ClusterState, takeover: Takeover) -> list[SavedVolume]:
    """Return the project's data in its snapshot, be that stored or still local. Raises FailedPrecondition."""
    keys = {takeover.snapshot, rest_id(takeover.snapshot)}
    local = (run for run in state.snapshots if run.id in keys and run.local_keys)
    found = {one.name: one for run in local for one in local_copies.manifest_of(state, run).volumes}
    try:
        for repository in repositories(state):
            listing = await tolerant_listing(restic, repository, host_of(require_cluster(state).id))
            for item in (one for one in manifests(listing) if keys.intersection(one.values("snapshot"))):
                manifest = await read_manifest(restic, repository, item.id)
                found |= {one.name: one for one in manifest.own_volumes}
    except ResticError as error:
        if not found:
            raise FailedPrecondition(f"the snapshot cannot be read: {error}") from None
    if lacking := [name for name in takeover.data if name not in found]:
        key = takeover.snapshot[:SHORT_ID_LENGTH]
        raise FailedPrecondition(f"snapshot {key} no longer has {', '.join(lacking)}")
    return [found[name] for name in takeover.data]
