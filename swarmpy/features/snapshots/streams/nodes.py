"""The managers' short requests to nodes about snapshots: testing a repository, and removing local copies."""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.features.snapshots.plan.manifest import NOT_SHARED, by_short_id
from swarmpy.features.snapshots.port.gateway import Gateway
from swarmpy.features.snapshots.port.restic import Restic, ResticError
from swarmpy.features.snapshots.streams.gateway import granted, with_cause
from swarmpy.features.snapshots.streams.repository import tolerant_listing
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Node, Repository, Snapshot
from swarmpy.model.snapshots import SHORT_ID_LENGTH, is_path
from swarmpy.model.streams import snapshots as ss
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.releases import local_copies
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import OpenStream, call_node
from swarmpy.streams.fan_out import ask_each
from swarmpy.streams.volume_copy import find_volumes

FORGET_TIMEOUT = 10.0
MAX_GATEWAY_PROBES = 8
"""How many nodes test the gateway at a time. Each reads the others' locks, over a few shared connections."""


async def probe_repository(
    open_stream: OpenStream, restic: Restic, nodes: Iterable[Node], params: ss.ProbeParams
) -> dict[str, str]:
    """Have each node write to the repository, and return the problems by node ID. Raises ResticError.

    This manager must see what they wrote. A path could be a separate copy of the repository on each node.
    """
    written: dict[str, str] = {}

    async def ask(node: Node) -> str:
        written[node.id] = await _probe(open_stream, node, params)
        return ""

    problems = await ask_each(nodes, ask)
    present = by_short_id(await tolerant_listing(restic, params.repository, params.host))
    ours = [item.id for item in present.values() if params.snapshot_id in item.values("snapshot")]
    await _forget(restic, params.repository, ours)
    return problems | {node_id: NOT_SHARED for node_id, key in written.items() if key not in present}


async def probe_gateway(
    open_stream: OpenStream, gateway: Gateway, nodes: Sequence[Node], params: ss.ProbeParams, cluster_id: str
) -> dict[str, str]:
    """Have each node write to a scratch repository through this manager. Returns as `probe_repository`.

    This manager writes first, because a node's restic would retry a refused upload for many minutes.
    """
    await gateway.check(params.repository)
    turn = asyncio.Semaphore(MAX_GATEWAY_PROBES)

    async def ask(node: Node) -> str:
        async with turn, granted(open_stream, gateway, node, [grant]) as (access,):
            try:
                await _probe(open_stream, node, replace(params, repository=access.repository))
            except FailedPrecondition as error:
                return with_cause(error.message, access)
            except TimeoutError:
                return with_cause(f"node {node.hostname} did not answer in time", access)
        return ""

    try:
        await gateway.check_writing(params.repository, cluster_id)
        async with gateway.scratch(params.repository, params.snapshot_id) as grant:
            return await ask_each(nodes, ask)
    except ResticError as error:
        return {node.id: f"the storage does not accept volumes: {error}" for node in nodes}


async def _probe(open_stream: OpenStream, node: Node, params: ss.ProbeParams) -> str:
    return (await call_node(open_stream, node, ss.PROBE, params)).end[:SHORT_ID_LENGTH]


async def _forget(restic: Restic, repository: Repository, probes: Sequence[str]) -> None:
    with suppress(ResticError, TimeoutError):  # retention removes them later
        await asyncio.wait_for(restic.forget(repository, probes), FORGET_TIMEOUT)


async def remove_copies(
    open_stream: OpenStream, state: ClusterState, node: Node, keep: Iterable[str] = ()
) -> str:
    """Remove the node's local copies, except those of `keep` and the held ones. It suits `ask_each`."""
    params = ss.CleanParams(keep=tuple(keep), holds=local_copies.on_node(state, node.id))
    await call_node(open_stream, node, ss.CLEAN, params)
    return ""


async def release_copies(open_stream: OpenStream, state: ClusterState, run: Snapshot) -> None:
    """Let the copies that a snapshot has stored give way again. Otherwise the next snapshot does that."""

    async def ask(node: Node) -> str:
        names = tuple(name for name, node_id in run.keys if node_id == node.id)
        params = ss.ReleaseParams(volumes=names, holds=local_copies.on_node(state, node.id))
        await call_node(open_stream, node, ss.RELEASE, params)
        return ""

    holders = {node_id for _, node_id in run.keys}
    await ask_each((node for node in state.nodes if node.id in holders and is_reachable(node)), ask)


async def has_data(open_stream: OpenStream, node: Node, name: str) -> bool:
    """Return whether the node has files in this volume or bind source. Raises ClusterError."""
    if is_path(name):
        found = (await call_node(open_stream, node, ss.BINDS, ss.BindsParams({name: False}))).end
    else:
        found = await find_volumes(open_stream, node, survey=(name,))
    return any(one.name == name and one.on_disk and not one.empty for one in found)
