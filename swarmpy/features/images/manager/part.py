"""Connects the copies of pushed images to a manager."""

from collections.abc import Mapping

from swarmpy.features.images.manager.replica import ImageReplica
from swarmpy.features.images.manager.standby import keep_standby_images
from swarmpy.features.images.port import BlobStore
from swarmpy.manager.leader_loop import LeaderLoop
from swarmpy.manager.parts import ManagerContext, ManagerPart
from swarmpy.ports import CallHandler


class ReplicaPart(ManagerPart):
    """Runs the replica, whether or not its manager leads. The leader also keeps standby images."""

    def __init__(self, manager: ManagerContext, blobs: BlobStore) -> None:
        super().__init__(LeaderLoop("standby-images", keep_standby_images))
        self._store = manager.store
        self._replica = ImageReplica(manager.node_id, blobs, manager.control)

    def calls(self) -> Mapping[str, CallHandler]:
        """Return the call with which a node asks for an image."""
        return {"image.request": self._replica.serve_request}

    def start(self) -> None:
        """Start following the images in the cluster state."""
        self._replica.start(self._store)

    async def stop(self) -> None:
        """End all repairs and transfers."""
        await self._replica.stop()
