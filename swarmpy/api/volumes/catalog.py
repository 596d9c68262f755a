"""Finds volumes by asking the nodes, whose Engines know best what exists."""

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, field

from swarmpy.model.errors import ClusterError, InvalidArgument, NotFound
from swarmpy.model.objects import Node
from swarmpy.model.streams import volumes as vs
from swarmpy.plan.lookup import references
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.copies import is_left
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.volume_copy import find_volumes


@dataclass(frozen=True, slots=True)
class Copy:
    """A volume on one node."""

    node: Node
    volume: vs.LocalVolume


@dataclass(slots=True)
class Listing:
    """The volumes of the nodes that answered, and the errors of the others."""

    copies: list[Copy] = field(default_factory=list)
    unreachable: list[tuple[Node, str]] = field(default_factory=list)


async def list_node(control: ControlPlane, node: Node, name: str = "", *, sizes: bool = False) -> list[Copy]:
    """Return the node's volume `name`, or all of its volumes. Raises ClusterError."""
    return [Copy(node, item) for item in await find_volumes(control.open_stream, node, name, sizes=sizes)]


async def list_nodes(
    control: ControlPlane, nodes: Iterable[Node], name: str = "", *, sizes: bool = False
) -> Listing:
    """Ask the nodes concurrently for the volume `name`, or for all volumes."""
    listing = Listing()

    async def ask(node: Node) -> None:
        try:
            listing.copies.extend(await list_node(control, node, name, sizes=sizes))
        except ClusterError as error:
            listing.unreachable.append((node, error.message))

    await asyncio.gather(*map(ask, nodes))
    listing.copies.sort(key=lambda copy: (copy.volume.name, copy.node.hostname))
    listing.unreachable.sort(key=lambda item: item[0].hostname)
    return listing


async def fetch(control: ControlPlane, node: Node, name: str) -> vs.LocalVolume:
    """Return a node's volume with its size. Raises ClusterError."""
    for copy in await list_node(control, node, name, sizes=True):
        return copy.volume
    raise NotFound(f"volume {name} not found on node {node.hostname}")


async def locate(
    control: ControlPlane, state: ClusterState, name: str, reference: str, *, skip_old: bool = True
) -> Node:
    """Return the node `reference` if given, or else the only node with the volume. Raises ClusterError.

    An unreachable node counts as having the volume if the cluster state records it there. With `skip_old`, a
    node with an old copy counts only if no node has another copy.
    """
    if reference:
        return references.node(state, reference)
    if (replicated := replicas.active(state, name)) is not None:
        return references.node(state, replicated.node_id)
    listing = await list_nodes(control, state.nodes, name)
    nodes = [copy.node for copy in listing.copies]
    nodes += [node for node, _ in listing.unreachable if state.volume_on(name, node.id)]
    if skip_old:
        moved = {record.node_id for record in state.volumes_named(name) if is_left(record)}
        nodes = [node for node in nodes if node.id not in moved] or nodes
    if not nodes:
        silent = ", ".join(node.hostname for node, _ in listing.unreachable)
        raise NotFound(f"volume {name} not found" + (f" (unreachable nodes: {silent})" if silent else ""))
    if len(nodes) > 1:
        names = ", ".join(sorted(node.hostname for node in nodes))
        raise InvalidArgument(f"volume {name} exists on several nodes ({names}): choose one with --node")
    return nodes[0]
