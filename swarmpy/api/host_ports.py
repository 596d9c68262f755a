"""Lets the nodes' reports catch up before a port is refused because one of their programs listens on it."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.network.host_conflicts import takeover_error
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState

REPORT_TIMEOUT = 5.0
"""Seconds in which a node reports that a program has stopped, as in `docker compose down && stack deploy`."""


async def settled_state(control: ControlPlane, specs: Sequence[ServiceSpec]) -> ClusterState:
    """Return the cluster state as soon as the specs take no program's port in it, or after the timeout."""
    state = await control.read_state()
    with suppress(TimeoutError):
        async with asyncio.timeout(REPORT_TIMEOUT):
            while any(takeover_error(state, spec) for spec in specs):
                state = await control.wait_changed(state.version)
    return state
