"""Creates the adapters of this host when they are needed, so that an idle node imports none of them."""

from contextlib import suppress
from pathlib import Path

from swarmpy.features.snapshots.adapter.live_volumes import FROZEN_FILE
from swarmpy.model.restic import STORE_DIRECTORY
from swarmpy.node import record
lazy from swarmpy.adapters.docker.client import DockerClient
lazy from swarmpy.features.snapshots.adapter.files import DirectoryFiles
lazy from swarmpy.features.snapshots.adapter.live_volumes.engine import EngineLiveVolumes
lazy from swarmpy.features.snapshots.adapter.restic import make_restic
lazy from swarmpy.features.snapshots.port.restic import Restic
lazy from swarmpy.features.snapshots.port.store import StoredFiles
lazy from swarmpy.ports import Disk


class SnapshotHost:
    """`disk` is the directory `state_dir`, and `client` is connected to the Engine at `socket`."""

    def __init__(self, state_dir: Path, disk: Disk, client: DockerClient, socket: str) -> None:
        self._state_dir = state_dir
        self._disk = disk
        self._client = client
        self._socket = socket
        self._live: EngineLiveVolumes | None = None

    def restic(self) -> Restic:
        """Return the restic program, with its cache in the state directory."""
        node_id = ""
        with suppress(OSError, ValueError):  # a node that is in no cluster only reads repositories
            if membership := record.load(self._disk):
                node_id = membership.node_id
        return make_restic(self._state_dir / "restic", node_id)

    def live_volumes(self) -> EngineLiveVolumes:
        """Return the adapter that copies and freezes volumes in use."""
        if self._live is None:
            self._live = EngineLiveVolumes(self._client, self._socket, self._state_dir)
        return self._live

    def files(self) -> StoredFiles:
        """Return this node's part of the built-in repository."""
        return DirectoryFiles(self._state_dir / STORE_DIRECTORY)

    async def thaw_abandoned(self) -> None:
        """Unpause the containers of a snapshot that was killed together with the previous daemon."""
        if self._disk.exists(FROZEN_FILE):
            await self.live_volumes().thaw_abandoned()
