"""Waits for the nodes' reports to catch up before a spec is refused for a conflict with another program.

A spec conflicts if it would take the port of a program on a node, or write to that program's data. The
program may have stopped only a moment ago.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.network.host_conflicts import takeover_error
from swarmpy.plan.volumes.foreign import first_use_error
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState

REPORT_TIMEOUT = 5.0
"""Seconds within which a node reports that a program has stopped. The wait matters for a command line such as
`docker compose down && stack deploy`.
"""


async def settled_state(
    control: ControlPlane, specs: Sequence[ServiceSpec], *, ports: bool = True
) -> ClusterState:
    """Return the cluster state once no spec conflicts with a node's program, or after `REPORT_TIMEOUT`.

    Conflicts over data always count. Conflicts over ports count only with `ports`.
    """

    def clashes(state: ClusterState) -> bool:
        return any(first_use_error(state, one) or (ports and takeover_error(state, one)) for one in specs)

    return await state_without(control, clashes)


async def state_without(control: ControlPlane, is_reported: Callable[[ClusterState], object]) -> ClusterState:
    """Return the cluster state once `is_reported` is false for it, or after `REPORT_TIMEOUT`."""
    state = await control.read_state()
    with suppress(TimeoutError):
        async with asyncio.timeout(REPORT_TIMEOUT):
            while is_reported(state):
                state = await control.wait_changed(state.version)
    return state
