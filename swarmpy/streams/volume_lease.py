"""The holder's side of volume holds: takes, renews and releases them.

If this manager dies, the holds expire and the tasks start again where they were.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Container, Sequence
from contextlib import asynccontextmanager, suppress

from swarmpy.model.commands import HoldVolume, ReleaseVolume
from swarmpy.model.conditions import DISK_FAILURE
from swarmpy.model.errors import ClusterError, FailedPrecondition, Unavailable
from swarmpy.model.limits import SICK_NODE_TIMEOUT
from swarmpy.model.objects import Node, SnapshotScope
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes import sickness
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes.mounts import is_quiesced
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import OpenStream
from swarmpy.streams.kept_data import Control, Kept, keep_held, with_data

logger = logging.getLogger(__name__)

TTL = 30 * SECOND
"""The duration of a hold. It outlasts an election, and bounds the outage after this manager dies."""
RENEW_INTERVAL = 5.0
"""Seconds between renewals."""


class Lease:
    """Holds on the volumes `names` on each of `nodes`."""

    def __init__(
        self, control: Control, holder: str, names: tuple[str, ...], nodes: Sequence[Node], reason: str
    ) -> None:
        self._control = control
        self._names = names
        self._nodes = nodes
        self._reason = reason
        self.holder = holder
        self._lost: ClusterError | None = None

    @asynccontextmanager
    async def held(self) -> AsyncIterator[None]:
        """Keep the volumes' tasks stopped during the block, which begins once they have stopped.

        Raises ClusterError.
        """
        state = await self._control.read_state()
        self._check_engines(state)
        try:
            await self._submit(renew=False)
            renewal = asyncio.create_task(self._keep_renewing(), name="volume-lease")
            try:
                await self._wait_stopped()
                yield
            finally:
                renewal.cancel()
                await asyncio.gather(renewal, return_exceptions=True)
        finally:
            await self._release()

    def check(self) -> None:
        """Raise ClusterError if a renewal was refused."""
        if self._lost is not None:
            raise self._lost

    async def confirm(self) -> None:
        """Renew now, which proves that no task has run since the holds were taken. Raises ClusterError."""
        await self._submit(renew=True)

    async def keep_replaced(self, open_stream: OpenStream, node: Node, skipped: Container[str] = ()) -> Kept:
        """Take a snapshot of the node's held volumes, whose data is about to be replaced.

        The snapshot has every write, because the holds keep tasks from running. Raises ClusterError if the
        data was not saved.
        """
        names = tuple(name for name in self._names if name not in skipped)
        scope = SnapshotScope(
            reason="replaced", volumes=await with_data(open_stream, node, names, "replaced")
        )
        kept = await keep_held(self._control, open_stream, scope) if scope.volumes else Kept()
        if kept.errors:
            raise FailedPrecondition(
                f"{kept.warnings[-1]}. Its data was not replaced: use --no-snapshot to replace it for good"
            )
        await self.confirm()
        return kept

    async def _submit(self, *, renew: bool) -> None:
        for node in self._nodes:
            for name in self._names:
                hold = HoldVolume(
                    name=name, node_id=node.id, holder=self.holder, ttl=TTL, reason=self._reason, renew=renew
                )
                await self._control.submit(hold)

    async def _keep_renewing(self) -> None:
        try:
            while True:
                await asyncio.sleep(RENEW_INTERVAL)
                with suppress(Unavailable):  # the hold may well last until there is a leader again
                    await self.confirm()
        except ClusterError as error:
            self._lost = error

    def _is_in_use(self, state: ClusterState, node: Node) -> bool:
        return not all(is_quiesced(state, name, node.id) for name in self._names)

    def _check_engines(self, state: ClusterState) -> None:
        """Raise Unavailable if tasks would have to stop although a node is too unhealthy for the work.

        A node with a failed disk is not refused: the disk may still be readable, so a rescue of its data is
        worth the attempt.
        """
        if not any(self._is_in_use(state, node) for node in self._nodes):
            return
        for node in filter(None, (state.nodes.get(one.id) for one in self._nodes)):
            if sickness.is_sick(node) and not node.description.condition(DISK_FAILURE):
                raise Unavailable(f"no task was stopped, because {sickness.describe(node)}: repair the node")

    async def _wait_stopped(self) -> None:
        clock = asyncio.get_running_loop().time
        healthy_at = clock()
        while True:
            state = await self._control.read_state()
            self.check()
            for node in self._nodes:
                if not is_reachable(state.nodes.get(node.id)):
                    raise Unavailable(f"node {node.hostname} is down")
            awaited = [state.nodes[node.id] for node in self._nodes if self._is_in_use(state, node)]
            if not awaited:
                return
            problem = max(map(sickness.describe, awaited))
            if not problem:
                healthy_at = clock()
            elif clock() - healthy_at >= SICK_NODE_TIMEOUT:
                raise Unavailable(
                    f"the volume's tasks have not stopped, because {problem}: {sickness.REMEDY}"
                )
            await self._control.wait_changed(state.version, timeout=RENEW_INTERVAL)

    async def _release(self) -> None:
        try:
            for node in self._nodes:
                await self._control.submit(
                    ReleaseVolume(names=self._names, node_id=node.id, holder=self.holder)
                )
        except ClusterError as error:
            logger.warning("volume hold left to expire: volumes=%s error=%s", ",".join(self._names), error)
