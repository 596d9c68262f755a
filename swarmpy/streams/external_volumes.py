"""Asks the nodes for a stack's external volumes, before a task can create an empty one of that name."""

import asyncio
from collections.abc import Sequence

from swarmpy.model.objects import Node, User
from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.access.roles import restricted
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes import external
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import OpenStream
from swarmpy.streams.fan_out import ask_each
from swarmpy.streams.volume_copy import find_volumes
lazy from swarmpy.plan.access.view import Visibility

TIMEOUT = 3.0
"""Seconds by which a node that does not answer may delay a deployment."""


async def check(
    open_stream: OpenStream,
    state: ClusterState,
    spec: ServiceSpec,
    user: User | None,
    beside: Sequence[ServiceSpec] = (),
) -> list[str]:
    """Raise FailedPrecondition for a new mount of an external volume that no node has.

    Return a warning if the mount is not new, or if a node that is down may have the volume, for which the
    task then waits. `beside` has the other specs of the deployment.
    """
    names = _visible(state, user, external.unrecorded_names(state, spec))
    if not names:
        return []
    found, problems = await _list_volumes(open_stream, state, tuple(sorted(names)))
    if not (absent := sorted(names - found)):
        return []
    silent = [node for node in state.nodes if node.id in problems]
    is_certain = len(silent) < len(state.nodes) and all(map(is_reachable, silent))
    expected = external.expected_names(state, beside)
    if is_certain and (new := [name for name in absent if name not in expected]):
        existing, _ = await _list_volumes(open_stream, state, ())
        raise external.refusal(new[0], _visible(state, user, existing), problems.values())
    outcome = "no node, so it starts empty"
    if silent:
        outcome = f"no node but perhaps {listed(node.hostname for node in silent)}, which did not answer"
    return [
        f"external volume {name} exists on {outcome}: check its name, or fill it first with "
        "'swarmpy volume import'"
        for name in absent
    ]


def _visible(state: ClusterState, user: User | None, names: set[str]) -> set[str]:
    """Return the volumes that the user may know of. Admission refuses a deployer's mounts of the others."""
    if not names or (limited := restricted(user)) is None:
        return names
    return set(filter(Visibility(state, limited).sees_volume, names))


async def _list_volumes(
    open_stream: OpenStream, state: ClusterState, names: tuple[str, ...]
) -> tuple[set[str], dict[str, str]]:
    """Return those of the names that a node has, or all of them, and the problems by node ID."""
    found: set[str] = set()

    async def ask(node: Node) -> str:
        async with asyncio.timeout(TIMEOUT):
            found.update(item.name for item in await find_volumes(open_stream, node, survey=names))
        return ""

    return found, await ask_each(state.nodes, ask)
