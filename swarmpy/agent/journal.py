"""The agent's on-disk journal: tasks with their last statuses, the managers and network tables.

The files are small and replaced atomically. The journal is not authoritative: if it is lost or damaged,
containers are adopted by label and the next full assignment supplies the rest. Registry credentials and the
keys of encrypted networks are never written to it.
"""

import logging
import zlib
from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from swarmpy.model import codec
from swarmpy.model.messages import AssignedTask, ManagerPeer
from swarmpy.model.network.paths import BrokenPath
from swarmpy.model.network.tables import NetworkTable
from swarmpy.model.objects import TaskStatus
from swarmpy.plan.agent.tasks.model import LocalTask
from swarmpy.ports import Disk

logger = logging.getLogger(__name__)

DIRECTORY = "agent"
TASKS_FILE = "agent/tasks"
NETWORKS_FILE = "agent/networks"
_CHECKSUM_SIZE = 4
"""Size in bytes of the CRC-32 that precedes the content."""


class SavedTask(msgspec.Struct, frozen=True):
    """A task and its last known status."""

    assigned: AssignedTask
    status: TaskStatus
    stop_reason: str = msgspec.field(default="", name="doomed")
    """Why the agent is stopping a container that should run. If set, exit code 0 is still a failure."""
    hooks_passed: int = 0
    hook_error: str = ""
    hook_execs: dict[str, str] = {}


class SavedState(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the tasks file."""

    tasks: tuple[SavedTask, ...] = ()
    managers: tuple[ManagerPeer, ...] = ()


class SavedNetworks(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the networks file.

    The last tables keep DNS and container attachment working without a manager, and DNS working while the
    agent is down.
    """

    tables: dict[str, NetworkTable] = {}
    probe_key: bytes = b""
    """Lets a node that restarts without a reachable manager still answer peer probes."""
    upstreams: dict[str, tuple[str, ...]] = {}
    """Upstream DNS servers of standalone containers, by ID."""
    broken_paths: tuple[BrokenPath, ...] = ()


def load_networks(disk: Disk) -> SavedNetworks:
    """Load the saved networks. A missing or damaged file reads as empty; the leader resends the tables."""
    try:
        return codec.decode(SavedNetworks, verify_checksum(disk.read(NETWORKS_FILE)))
    except FileNotFoundError:
        return SavedNetworks()
    except (codec.CodecError, OSError) as error:
        logger.warning(
            "cannot read saved network tables, waiting for the leader to resend them: error=%s", error
        )
        return SavedNetworks()


def save_networks(disk: Disk, saved: SavedNetworks) -> None:
    """Durably save the networks, without their encryption keys. Raises OSError.

    The kernel keeps the derived keys until reboot; after that, a manager must resend them.
    """
    tables = {key: replace(table, keys=(), sending=0) for key, table in saved.tables.items()}
    disk.mkdir(DIRECTORY)
    disk.replace(NETWORKS_FILE, add_checksum(codec.encode(replace(saved, tables=tables))))


def build_saved_state(tasks: Mapping[str, LocalTask], managers: tuple[ManagerPeer, ...]) -> SavedState:
    """Return the state to persist, without unassigned tasks and registry credentials."""
    saved = tuple(
        SavedTask(
            replace(local.assigned, auth=""),
            local.status,
            local.stop_reason,
            local.hooks_passed,
            local.hook_error,
            local.hook_execs,
        )
        for _, local in sorted(tasks.items())
        if not local.unassigned
    )
    return SavedState(tasks=saved, managers=managers)


def load(disk: Disk) -> SavedState:
    """Load the saved tasks and managers. A missing or damaged file reads as empty."""
    try:
        return codec.decode(SavedState, verify_checksum(disk.read(TASKS_FILE)))
    except FileNotFoundError:
        return SavedState()
    except (codec.CodecError, OSError) as error:
        logger.warning("cannot read task journal, adopting containers by label: error=%s", error)
        return SavedState()


def save(disk: Disk, saved: SavedState) -> None:
    """Durably save the tasks and managers. Raises OSError."""
    disk.mkdir(DIRECTORY)
    disk.replace(TASKS_FILE, add_checksum(codec.encode(saved)))


def add_checksum(data: bytes) -> bytes:
    """Prefix the CRC-32."""
    return zlib.crc32(data).to_bytes(_CHECKSUM_SIZE, "big") + data


def verify_checksum(data: bytes) -> bytes:
    """Verify and strip the CRC-32, since one flipped bit can change a task's state. Raises CodecError."""
    if add_checksum(data[_CHECKSUM_SIZE:]) != data:
        raise codec.CodecError("checksum mismatch")
    return data[_CHECKSUM_SIZE:]
