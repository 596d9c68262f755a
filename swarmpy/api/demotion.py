"""Waits for a demotion, which is acknowledged before the node has left the Raft group."""

import asyncio
from contextlib import suppress

from swarmpy.api.errors import HttpError
from swarmpy.model.errors import ClusterError
from swarmpy.ports import ControlPlane, LocalNode
from swarmpy.state.cluster_state import ClusterState

TIMEOUT = 30.0
"""Seconds for a demotion. The leader repeats a failed step every 5 s."""
DOUBT_TIMEOUT = 5.0
"""Seconds for a manager that cannot read the state to learn that a demotion is the reason."""
POLL_INTERVAL = 0.1
UNFINISHED = (
    f"the node was demoted, but is still a manager after {TIMEOUT:g} s, because that needs a leader and a "
    "quorum of the other managers: see 'swarmpy status' on one of them, and then try again"
)


def _is_demoted(state: ClusterState, node_id: str) -> bool:
    node = state.nodes.get(node_id)
    return node is not None and node.view.role == "worker"


async def wait_for_own(local: LocalNode, *, force: bool) -> None:
    """Wait until this manager is a worker, if it was demoted. Raises HttpError unless `force` is set.

    A forced leave waits too: the second of two managers would otherwise take the quorum with it.
    """
    node_id = local.view().node_id
    control = local.control
    state = await control.wait_changed(-1) if control else ClusterState()
    if control and not force and not _is_demoted(state, node_id):
        with suppress(ClusterError, TimeoutError):  # as when it was removed before it applied the demotion
            async with asyncio.timeout(DOUBT_TIMEOUT):
                state = await control.read_state()
            if not _is_demoted(state, node_id):
                return
    is_demoted = _is_demoted(state, node_id)
    if not is_demoted and (force or control is None):
        return
    for _ in range(round((TIMEOUT if is_demoted else DOUBT_TIMEOUT) / POLL_INTERVAL)):
        if not local.view().is_manager:
            return
        await asyncio.sleep(POLL_INTERVAL)
    if is_demoted and not force:
        raise HttpError(503, UNFINISHED)


async def wait_for(control: ControlPlane, state: ClusterState, node_id: str) -> None:
    """Wait until a node has left the Raft group, if it was demoted. Raises HttpError."""
    try:
        async with asyncio.timeout(TIMEOUT):
            while _is_demoted(state, node_id) and state.nodes[node_id].manager_address:
                state = await control.wait_changed(state.version)
    except TimeoutError:
        raise HttpError(503, UNFINISHED) from None
