"""Transfers leadership when a node is down only because it cannot connect to this leader.

Such a node keeps asking the followers for a session, and they redirect it. They tell the leader, which hands
over to one of them if the node does not turn up. A dead node asks nobody, so it costs nothing.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from swarmpy.manager.leader_client import CallLeader
from swarmpy.manager.membership.reachability import ReachabilityChecker
from swarmpy.model.ids import node_id_of
from swarmpy.plan.nodes.status import is_unresponsive
from swarmpy.ports import Body, Peer, RaftError, RemoteError, ReplicatedLog, TransportError
from swarmpy.state.cluster_state import ClusterState

ARRIVAL_TIME = 2.5
"""Seconds within which a redirected node connects to the leader, if it can."""
REPEAT_WINDOW = 30.0
"""Seconds within which it must fail to arrive a second time."""


class CutNodes:
    """Both ends of `node.redirected`."""

    def __init__(
        self,
        log: ReplicatedLog,
        state: Callable[[], ClusterState],
        call_leader: CallLeader,
        reachability: ReachabilityChecker,
    ) -> None:
        self._log = log
        self._state = state
        self._call_leader = call_leader
        self._reachability = reachability
        self._reports: dict[str, asyncio.Task[None]] = {}
        """A follower's calls in progress, by node ID."""
        self._redirected_at: dict[str, float] = {}
        """By ID, when each down node was last redirected to this leader without having arrived since."""

    def on_redirect(self, node_id: str) -> None:
        """Note that this follower has sent a node on to the leader."""
        if self._is_down(node_id) and node_id not in self._reports:
            self._reports[node_id] = asyncio.create_task(self._report(node_id), name="report-redirect")
            self._reports[node_id].add_done_callback(lambda _: self._reports.pop(node_id))

    def on_arrival(self, node_id: str) -> None:
        """Note that a node has connected to this leader."""
        self._redirected_at.pop(node_id, None)

    async def stop(self) -> None:
        """Abandon the calls in progress."""
        for task in self._reports.values():
            task.cancel()
        await asyncio.gather(*self._reports.values(), return_exceptions=True)

    async def serve(self, peer: Peer, body: Body) -> Body:
        """Serve a follower's report about the node with the ID `node`."""
        node_id = str(body.get("node"))
        if node_id == peer.node_id or not self._is_down(node_id):
            return {}
        now = asyncio.get_running_loop().time()
        previous = self._redirected_at.get(node_id)
        self._redirected_at[node_id] = now
        if previous is not None and now - previous <= REPEAT_WINDOW:
            await asyncio.sleep(ARRIVAL_TIME)
            if node_id in self._redirected_at and self._is_down(node_id):
                await self._hand_over(peer.node_id, node_id)
        return {}

    def _is_down(self, node_id: str) -> bool:
        node = self._state().nodes.get(node_id)
        return node is not None and is_unresponsive(node)

    async def _report(self, node_id: str) -> None:
        with suppress(RemoteError, TransportError):  # the node's next attempt is reported again
            await self._call_leader("node.redirected", {"node": node_id})

    async def _hand_over(self, follower_id: str, node_id: str) -> None:
        """Let the follower lead, unless it has a broken path of its own and would lose another node."""
        nodes = self._state().nodes
        follower = nodes.get(follower_id)
        if follower is None or follower.description.path_verdict is not None:
            return
        members = [one.id for one in self._log.status().members if node_id_of(one.id) == follower_id]
        reason = f"node {nodes[node_id].hostname} reaches {follower.hostname}, but not this manager"
        with suppress(RaftError):  # the next report tries again
            await self._reachability.transfer_leadership(members, reason)
