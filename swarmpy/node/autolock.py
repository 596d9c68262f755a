"""Autolock on one node: keeps its key file in step with the cluster's unlock key.

Each change takes three steps, and a crash leaves a key file that opens every file:

1. Add a new data key, and wrap all data keys with the new unlock key.
2. Encrypt the identity, the snapshots and the journal again.
3. Drop the old data keys. Until then, their presence makes a restarted node repeat step 2.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import TYPE_CHECKING

from swarmpy.model.errors import ClusterError
from swarmpy.node.record import has_raft_log
from swarmpy.pki.identity import NodeIdentity
from swarmpy.pki.keyring import Keyring
from swarmpy.ports import Disk, EndpointRequest, JoinResponse, NetworkError, RaftError
from swarmpy.state.cluster_state import ClusterState

if TYPE_CHECKING:
    from swarmpy.manager.manager import Manager

logger = logging.getLogger(__name__)

RETRY_INTERVAL = 1.0
"""Seconds between attempts while there is no quorum or the disk fails."""
LOCKED = "this manager is locked: run 'swarmpy swarm unlock' on it and enter the cluster's unlock key"
REKEY_FAILED = (
    "cannot apply the cluster's autolock setting to this node's state directory ({why}): keep the previous "
    "unlock key until this error is gone"
)


class Autolock:
    """Applies the cluster's unlock key to a manager's key file. A worker's key file gets no unlock key.

    `manager` returns the running manager, if any. `is_worker` is true only once a demoted node has deleted
    its Raft log. `on_change` is called with whether autolock is on.
    """

    def __init__(
        self,
        disk: Disk,
        keyring: Keyring,
        manager: Callable[[], Manager | None],
        is_worker: Callable[[], bool],
        on_change: Callable[[bool], None],
    ) -> None:
        self._disk = disk
        self._keyring = keyring
        self._manager = manager
        self._is_worker = is_worker
        self._on_change = on_change
        self._lock = asyncio.Lock()
        self._due = asyncio.Event()
        self.problem = ""
        """The error that keeps the last change from completing, or ""."""
        on_change(keyring.autolock)

    def wake_up(self) -> None:
        """Request a check, after a change of the node's role or of the cluster object."""
        self._due.set()

    async def run(self) -> None:
        """Apply changes until cancelled."""
        while True:
            await self._due.wait()
            self._due.clear()
            try:
                await self.sync()
            except ClusterError, RaftError, OSError:
                self._due.set()
                await asyncio.sleep(RETRY_INTERVAL)

    async def before_promotion(self, unlock_key: str) -> None:
        """Lock a worker before it stores a manager's certificate or any Raft entry. Raises OSError."""
        async with self._lock:
            await self._rekey(unlock_key)

    async def sync(self) -> None:
        """Complete all three steps. Raises ClusterError without a quorum, RaftError or OSError."""
        async with self._lock:
            try:
                if (unlock_key := await self._wanted_key()) is not None:
                    await self._rekey(unlock_key)
                if self._keyring.has_old_keys:
                    await self._reencrypt()
            except (OSError, ValueError) as error:
                problem = REKEY_FAILED.format(why=getattr(error, "strerror", None) or error)
                if problem != self.problem:
                    logger.error("cannot apply the autolock setting, retrying: error=%s", error)
                self.problem = problem
                raise OSError(problem) from error
            self.problem = ""

    async def _wanted_key(self) -> str | None:
        """Return the unlock key that this node should use, or None if there is no reason to change it."""
        manager = self._manager()
        if manager is None:
            return "" if self._is_worker() else None
        local = _unlock_key(manager.store.state)
        if local is None or self._keyring.uses(local):
            return None
        # Confirm the key with a linearizable read. While a manager replays its log, its own state passes
        # through retired keys, and through times when autolock was off.
        return _unlock_key(await manager.control.read_state())

    async def _rekey(self, unlock_key: str) -> None:
        if not self._keyring.uses(unlock_key):
            await self._disk.run_blocking(lambda: self._keyring.rekey(unlock_key))
            self._on_change(self._keyring.autolock)

    async def _reencrypt(self) -> None:
        disk = self._disk
        keyring = self._keyring
        if (manager := self._manager()) is not None:
            await manager.log.reencrypt()
        elif await disk.run_blocking(lambda: has_raft_log(disk)):
            return  # `wake_up` is called when the manager has started or its log is deleted
        # One job, so that a renewal cannot save its certificate between the read and the write.
        await disk.run_blocking(lambda: NodeIdentity.load(disk, keyring).save(disk, keyring))
        await disk.run_blocking(keyring.drop_old_keys)
        logger.info("state directory encrypted with a new key: autolock=%s", str(keyring.autolock).lower())


def _unlock_key(state: ClusterState) -> str | None:
    return None if state.cluster is None else state.cluster.unlock_key


class LockedEndpointHandler:
    """Answers the Engine's network driver calls on a locked manager, so that the Engine does not wait."""

    async def create(self, endpoint: EndpointRequest) -> tuple[tuple[str, ...], str]:
        """Refuse a new endpoint."""
        raise NetworkError(LOCKED)

    async def join(self, endpoint: EndpointRequest) -> JoinResponse:
        """Refuse to connect an endpoint."""
        raise NetworkError(LOCKED)

    async def leave(self, endpoint_id: str) -> None:
        """Do nothing. After the unlock, the agent removes the veth pairs that no container uses."""
