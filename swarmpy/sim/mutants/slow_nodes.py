"""Planted bugs by which the cluster makes a fault larger, which the slow-nodes scenario exposes."""

import asyncio

from swarmpy.agent.leader_watch import LeaderWatch
from swarmpy.plan.orchestrator import resumption
from swarmpy.sim.mutants.base import Patch, bug


@bug("deposed-leader-followed", "agents stay with a deposed leader while it answers", scenario="slow-nodes")
def _deposed_leader_followed() -> list[Patch]:
    return [(LeaderWatch, "wait_for_successor", lambda _: asyncio.Event().wait())]


@bug("never-resumed", "a database is restarted when its node returns", scenario="slow-nodes")
def _never_resumed() -> list[Patch]:
    return [(resumption, "is_unresponsive", lambda _: False)]
