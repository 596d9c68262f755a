"""What an agent remembers between restarts: its tasks with their last statuses, the managers, its networks.

Small files, replaced atomically. It is a memory, not a truth: where it is lost or damaged, containers are
adopted by their labels and the next full set of assignments tells the rest.
Registry credentials and the secrets of encrypted networks are never written to it.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from swarmpy.model import codec
from swarmpy.model.messages import AssignedTask, ManagerPeer
from swarmpy.model.network_tables import NetworkTable
from swarmpy.model.objects import TaskStatus
from swarmpy.plan.agent.tasks.model import LocalTask
from swarmpy.ports import Disk

logger = logging.getLogger(__name__)

DIRECTORY = "agent"
TASKS_FILE = "agent/tasks"
NETWORKS_FILE = "agent/networks"
_CHECKSUM_SIZE = 4
"""Bytes of the checksum before the content."""


class SavedTask(msgspec.Struct, frozen=True):
    """A task and how far it was known to have come."""

    assigned: AssignedTask
    status: TaskStatus
    stop_reason: str = msgspec.field(default="", name="doomed")
    """Why its container is being stopped although it is wanted: one that ends well is not complete then."""


class SavedState(msgspec.Struct, frozen=True, kw_only=True):
    """The file's content."""

    tasks: tuple[SavedTask, ...] = ()
    managers: tuple[ManagerPeer, ...] = ()


class SavedNetworks(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the networks' file: their last tables, so that names are answered and containers are
    connected while no manager is there, and names also while the agent is not."""

    tables: dict[str, NetworkTable] = {}
    probe_key: bytes = b""
    """So that a node that restarts while no manager is there still answers the others."""
    upstreams: dict[str, tuple[str, ...]] = {}
    """Name servers that guests asked for."""


def load_networks(disk: Disk) -> SavedNetworks:
    """What was kept; nothing where there is no file or it is damaged: the leader sends it again."""
    try:
        return codec.decode(SavedNetworks, _verify_checksum(disk.read(NETWORKS_FILE)))
    except FileNotFoundError:
        return SavedNetworks()
    except (codec.CodecError, OSError) as error:
        logger.warning("the agent's networks cannot be read (%s): the leader sends them again", error)
        return SavedNetworks()


def save_networks(disk: Disk, saved: SavedNetworks) -> None:
    """Keep them, durably, but for the secrets of encrypted networks: the kernel has what it made of these
    until the machine goes down, and after that a manager has to tell them again. Raises OSError."""
    tables = {key: replace(table, keys=(), sending=0) for key, table in saved.tables.items()}
    disk.mkdir(DIRECTORY)
    disk.replace(NETWORKS_FILE, _add_checksum(codec.encode(replace(saved, tables=tables))))


def build_saved_state(tasks: Mapping[str, LocalTask], managers: tuple[ManagerPeer, ...]) -> SavedState:
    """What is to be kept of these: not who leaves, and no credentials."""
    saved = tuple(
        SavedTask(replace(local.assigned, auth=""), local.status, local.stop_reason)
        for _, local in sorted(tasks.items())
        if not local.unassigned
    )
    return SavedState(tasks=saved, managers=managers)


def load(disk: Disk) -> SavedState:
    """What was kept; nothing where there is no file or it is damaged."""
    try:
        return codec.decode(SavedState, _verify_checksum(disk.read(TASKS_FILE)))
    except FileNotFoundError:
        return SavedState()
    except (codec.CodecError, OSError) as error:
        logger.warning("the agent's memory cannot be read (%s): containers are adopted by label", error)
        return SavedState()


def save(disk: Disk, saved: SavedState) -> None:
    """Keep it, durably. Raises OSError."""
    disk.mkdir(DIRECTORY)
    disk.replace(TASKS_FILE, _add_checksum(codec.encode(saved)))


def _add_checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(_CHECKSUM_SIZE, "big") + data


def _verify_checksum(data: bytes) -> bytes:
    """What stands behind its own CRC-32. Raises CodecError: one bit may turn a state into another."""
    if _add_checksum(data[_CHECKSUM_SIZE:]) != data:
        raise codec.CodecError("its checksum does not match")
    return data[_CHECKSUM_SIZE:]
