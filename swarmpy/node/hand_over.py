"""Has the leader copy the data that only a departing node stores to another node, and waits for that."""

import asyncio

from swarmpy.model.errors import FailedPrecondition, Internal
from swarmpy.node.leader_client import LeaderClient
from swarmpy.ports import RemoteError, TransportError

TIMEOUT = 240.0
"""Seconds to wait for the copies. The CLI waits for longer."""
LEADER_TIMEOUT = 10.0
"""Seconds to wait for an answer from a leader. The wait is limited, so that a node can leave a cluster that
has no leader.
"""
POLL_INTERVAL = 0.5


async def hand_over(leader: LeaderClient, node_id: str) -> None:
    """Wait until the node no longer stores the only copy of anything.

    Also return if no leader can say whether it does. Raises FailedPrecondition if the data cannot be copied,
    or is still being copied after `TIMEOUT`.
    """
    clock = asyncio.get_running_loop().time
    began = answered = clock()
    while clock() < answered + LEADER_TIMEOUT:
        try:
            reply = await leader.call("node.hand_over", {"node": node_id}, timeout=LEADER_TIMEOUT / 2)
        except RemoteError as error:
            if error.code == FailedPrecondition.__name__:
                raise FailedPrecondition(error.message) from None
            if error.code == Internal.code:
                raise FailedPrecondition(
                    "the leader could not check for snapshots that only this node has: see its log"
                ) from None
            if error.code not in ("NotLeader", "Unavailable"):
                return  # the cluster has removed this node, or this node is a copy of another
        except TransportError:
            pass
        else:
            answered = clock()
            if not (remaining := reply.get("remaining")):
                return
            if answered > began + TIMEOUT:
                raise FailedPrecondition(f"{remaining}, which are still being copied: try again later")
        await asyncio.sleep(POLL_INTERVAL)
