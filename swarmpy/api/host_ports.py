"""Lets the nodes' reports catch up before a spec is refused because their programs use its port or data."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.network.host_conflicts import takeover_error
from swarmpy.plan.volumes.foreign import first_use_error
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState

REPORT_TIMEOUT = 5.0
"""Seconds in which a node reports that a program has stopped, as in `docker compose down && stack deploy`."""


async def settled_state(
    control: ControlPlane, specs: Sequence[ServiceSpec], *, ports: bool = True
) -> ClusterState:
    """Return the cluster state once the specs take no program's data or `ports`, or after the timeout."""

    def clashes(state: ClusterState) -> bool:
        return any(first_use_error(state, one) or (ports and takeover_error(state, one)) for one in specs)

    return await state_without(control, clashes)


async def state_without(control: ControlPlane, is_reported: Callable[[ClusterState], object]) -> ClusterState:
    """Return the cluster state once the nodes no longer report something, or after the timeout."""
    state = await control.read_state()
    with suppress(TimeoutError):
        async with asyncio.timeout(REPORT_TIMEOUT):
            while is_reported(state):
                state = await control.wait_changed(state.version)
    return state
