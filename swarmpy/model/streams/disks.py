"""Messages of the streams that read a node's resource use and free its disk.

On `USAGE` the agent sends one `NodeUsage`. On `PRUNE` the manager sends `Needed` until one is the `last`. The
agent then sends a `PruneEvent` for each thing that it removes, and a last one with the `summary`.
"""

import msgspec

from swarmpy.model.calls import Empty, NodeCall

# Whose directory a `DiskUsage` describes.
ENGINE = "engine"
CONTAINERD = "containerd"
STATE = "swarmpy"

IMAGE = "image"
BUILD_CACHE = "build-cache"


def _percent(used: int, free: int) -> float:
    return 100 * used / (used + free) if used > 0 and free >= 0 else 0.0


class DiskUsage(msgspec.Struct, frozen=True, kw_only=True):
    """The file system of a directory, counted as by `df`. One without a limit on inodes has 0 of both."""

    owner: str
    path: str
    used_bytes: int
    free_bytes: int
    used_inodes: int = 0
    free_inodes: int = 0

    @property
    def space_percent(self) -> float:
        """The share of the space that is used."""
        return _percent(self.used_bytes, self.free_bytes)

    @property
    def inodes_percent(self) -> float:
        """The share of the inodes that is used."""
        return _percent(self.used_inodes, self.free_inodes)

    @property
    def percent(self) -> float:
        """The higher of the two shares."""
        return max(self.space_percent, self.inodes_percent)


class NodeUsage(msgspec.Struct, frozen=True, kw_only=True):
    """What all programs of a host use. `cpu_percent` is a share of all CPUs, over the last few seconds."""

    cpu_percent: float = 0.0
    memory_used_bytes: int = 0
    memory_total_bytes: int = 0
    disks: tuple[DiskUsage, ...] = ()


class PruneParams(msgspec.Struct, frozen=True, kw_only=True):
    """A request to free disk space on a node.

    With `below`, the node stops once the Engine's disks are used less than that percentage.
    """

    dry_run: bool = False
    below: int = 0


class Needed(msgspec.Struct, frozen=True, kw_only=True):
    """Images that the node must keep; see `features.disks.plan.needs.image_keys`."""

    keys: tuple[str, ...] = ()
    last: bool = False


class Removal(msgspec.Struct, frozen=True, kw_only=True):
    """An `IMAGE` or a record of the `BUILD_CACHE`. `size` may include layers that other images share."""

    kind: str
    name: str
    size: int
    error: str = ""


class PruneSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The node after a prune. `freed_bytes` is by how much the Engine's disk has become emptier."""

    usage: NodeUsage
    freed_bytes: int = 0
    log_bytes: int = 0


class PruneEvent(msgspec.Struct, frozen=True, kw_only=True):
    """One of the agent's messages."""

    removal: Removal | None = None
    summary: PruneSummary | None = None


USAGE = NodeCall("disk.usage", Empty, NodeUsage, timeout=2.0)
PRUNE = NodeCall("disk.prune", PruneParams, PruneEvent, timeout=10.0)
"""The timeout is for the node to begin. The manager extends it for each removal."""
