"""The leader's loop that removes abandoned one-off tasks, and releases the volumes of those that ended."""

from swarmpy.features.oneoff.plan import cleanup
from swarmpy.manager.leader_loop import LeaderContext

INTERVAL = 1.0
"""Seconds between checks of the leases, while there are any."""


async def clean_up(leader: LeaderContext) -> None:
    """Submit the commands that are due, until the term ends."""
    elected_at = leader.now()
    while True:
        await leader.wait_until(cleanup.has_work)
        for command in cleanup.due(leader.now(), leader.state, elected_at):
            await leader.submit(command)
        await leader.wait_changed(leader.state.version, timeout=INTERVAL)
