"""InstallSnapshot: chunked, flow-controlled transfer and atomic installation.

Creating, decoding and storing a snapshot is slow, so the driver does that in the background.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from pysyncobj.node import Node

from swarmpy.adapters.raft.consensus.replication import Replication
from swarmpy.adapters.raft.consensus.state import LEADER, Disconnect, OutgoingSnapshot
from swarmpy.adapters.raft.storage.snapshots import Snapshot, checksum
from swarmpy.ports import SnapshotData

logger = logging.getLogger(__name__)


SnapshotKey = tuple[int, int, int]
"""A snapshot's identity: index, size and checksum."""


@dataclass(frozen=True, slots=True)
class ReceivedSnapshot:
    """A fully received snapshot, with the message that carried its last chunk."""

    node: Node
    message: dict[str, Any]
    key: SnapshotKey
    blob: SnapshotData

    def decode(self) -> Snapshot:
        """Verify and decode the snapshot. Raise `ValueError` if it is invalid."""
        if checksum(self.blob) != self.message["crc"]:
            raise ValueError("checksum mismatch")
        snapshot = Snapshot.from_blob(self.blob)
        if snapshot.index != self.message["index"]:
            raise ValueError(f"unexpected snapshot index {snapshot.index}")
        return snapshot


class SnapshotTransfer(Replication):
    """Snapshot sending and receiving.

    Defects fixed: `SyncObj`'s chunks have no offset or checksum, it acknowledges a snapshot that failed to
    load, and during a transfer it treats the follower's conflicting entries as committed.
    """

    def __init__(self, *args: Any) -> None:
        self.snapshot_blob: tuple[int, SnapshotData, int] | None = None
        """The newest durable snapshot, as (index, data, checksum)."""
        self.blob_wanted = False
        self._incoming_key: SnapshotKey | None = None
        self._receive_buffer = bytearray()
        self.received_snapshots: list[ReceivedSnapshot] = []
        """Snapshots for the driver to prepare and pass to `install`."""
        self._preparing_key: SnapshotKey | None = None
        super().__init__(*args)

    def release_snapshots(self) -> None:
        """Free snapshots that are no longer in transfer; one can be 100 MB."""
        if self.raft_state != LEADER:
            self.snapshot_blob = None
            for progress in self.progress.values():
                progress.snapshot = None
        elif self.snapshot_blob is not None:
            peers = self.connected & self.next_index.keys()
            if not any(map(self.needs_snapshot, peers)):
                self.snapshot_blob = None
        if self._incoming_key is not None and self._incoming_key[0] <= self.commit_index:
            self._incoming_key, self._receive_buffer = None, bytearray()

    # -------------------------------------------------- leader

    def oldest_transfer_index(self) -> int | None:
        """Return the lowest index of any snapshot being sent."""
        indexes = [p.snapshot.index for p in self.progress.values() if p.snapshot is not None]
        return min(indexes, default=None)

    def set_snapshot_blob(self, index: int, blob: SnapshotData, crc: int) -> None:
        """Accept the newest snapshot, which the driver read from disk because `blob_wanted` was set."""
        self.snapshot_blob = (index, blob, crc)
        self.blob_wanted = False

    def send_snapshot(self, node: Node) -> bool:
        """Send the chunks that the window allows, and return whether any was sent."""
        progress = self.progress[node.id]
        if progress.snapshot is None and not self._start_transfer(node):
            return False
        transfer = progress.snapshot
        assert transfer is not None
        if self.now - transfer.progress_at > 3 * self.settings.resend_timeout:
            transfer.sent, transfer.progress_at = transfer.acked, self.now
        window = self.settings.chunk_bytes * self.settings.chunks_in_flight
        sent = False
        while transfer.sent < len(transfer.blob) and transfer.sent - transfer.acked < window:
            data = bytes(transfer.blob[transfer.sent : transfer.sent + self.settings.chunk_bytes])
            self.send(
                node,
                "install",
                term=self.term,
                index=transfer.index,
                total=len(transfer.blob),
                crc=transfer.crc,
                offset=transfer.sent,
                data=data,
                seq=self.next_seq(),
            )
            transfer.sent += len(data)
            sent = True
        return sent

    def _start_transfer(self, node: Node) -> bool:
        if self.snapshot_blob is None or self.snapshot_blob[0] < self.base_index:
            self.blob_wanted = True
            return False
        index, blob, crc = self.snapshot_blob
        self.rewind(node, self.next_index[node])
        self.progress[node.id].snapshot = OutgoingSnapshot(index, blob, crc, progress_at=self.now)
        return True

    def on_installed(self, node: Node, message: dict[str, Any]) -> None:
        """Handle a chunk acknowledgement. The full length means that the snapshot is installed and
        durable.
        """
        if not self.accept_response(node, message):
            return
        progress = self.progress[node.id]
        transfer = progress.snapshot
        if transfer is None or transfer.index != message["index"]:
            return
        offset = message["offset"]
        if offset > len(transfer.blob):
            return
        if offset == len(transfer.blob):
            progress.snapshot = None
            self.advance_match(node, transfer.index)
            self.rewind(node, max(transfer.index, self.match_index[node]) + 1)
        elif offset > transfer.acked:
            transfer.acked, transfer.progress_at = offset, self.now
            # The follower may have kept data from before a reconnect: resume from there.
            transfer.sent = max(transfer.sent, offset)
        elif offset < transfer.acked:  # the follower started over without a visible disconnect
            transfer.acked = transfer.sent = offset
            transfer.progress_at = self.now
        self.replicate_to(node)

    # -------------------------------------------------- follower

    def on_install(self, node: Node, message: dict[str, Any]) -> None:
        """Handle a snapshot chunk. The last one is acknowledged only after installation."""
        if not self.accept_leader(node, message):
            return
        total = message["total"]
        if message["index"] <= self.commit_index:
            self._send_install_response(node, message, total)
            return
        key = (message["index"], total, message["crc"])
        if self._preparing_key == key:
            return  # acknowledged after installation
        if self._incoming_key != key:
            self._incoming_key = key
            self._receive_buffer = bytearray()
        fits = len(message["data"]) <= total - message["offset"]
        if total > self.settings.max_snapshot or not fits:
            self._reject_snapshot(node, "size out of bounds")
            return
        if message["offset"] == len(self._receive_buffer):
            self._receive_buffer += message["data"]
        if len(self._receive_buffer) < total:
            self._send_install_response(node, message, len(self._receive_buffer))
            return
        self.received_snapshots.append(ReceivedSnapshot(node, message, key, self._receive_buffer))
        self._incoming_key, self._receive_buffer, self._preparing_key = None, bytearray(), key

    def is_still_needed(self, received: ReceivedSnapshot) -> bool:
        """Return whether `received` has not been superseded by a later snapshot or by committed entries."""
        return self._preparing_key == received.key and received.key[0] > self.commit_index

    def install(self, received: ReceivedSnapshot, snapshot: Snapshot, restore: Callable[[], None]) -> None:
        """Install a snapshot that is verified, decoded and durable.

        Nothing is installed if the log has caught up or this member has become the leader in the meantime.
        """
        if self._preparing_key == received.key:
            self._preparing_key = None
        if self.raft_state == LEADER:
            return
        if snapshot.index > self.commit_index:
            restore()
            self.log.reset_to_snapshot(snapshot.index, snapshot.term)
            self.commit_index = self.applied_index = snapshot.index
            self.memberships = [(snapshot.index, snapshot.membership)]
            self.scan_memberships(snapshot.index + 1)
        if received.message["term"] == self.term:  # a later leader did not send this message
            self._send_install_response(received.node, received.message, len(received.blob))

    def reject_install(self, received: ReceivedSnapshot, reason: str) -> None:
        """Discard a received snapshot that is invalid."""
        if self._preparing_key == received.key:
            self._preparing_key = None
        self._reject_snapshot(received.node, reason)

    def _reject_snapshot(self, node: Node, reason: str) -> None:
        logger.error("snapshot rejected: member=%s reason=%s", node.id, reason)
        self._incoming_key, self._receive_buffer = None, bytearray()
        self.outbox.append(Disconnect(node.id))

    def _send_install_response(self, node: Node, message: dict[str, Any], offset: int) -> None:
        self.send(
            node,
            "installed",
            term=self.term,
            index=message["index"],
            offset=offset,
            seq=message["seq"],
        )
