"""The file with the last assignment of each copy, from which a restored cluster learns what it has missed."""

import logging
from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from swarmpy.agent.journal import DIRECTORY
from swarmpy.model import decoding
from swarmpy.model.streams.replicas import Assignment
from swarmpy.ports import Disk

logger = logging.getLogger(__name__)

FILE = f"{DIRECTORY}/replicas"


def lasting_part(assignment: Assignment) -> Assignment:
    """Return the assignment without its secret, and without what only the present moment needs."""
    return replace(assignment, link=None, grant="", forced=False, may_grow=False, job="", job_id=0)


def load(disk: Disk) -> dict[str, Assignment]:
    """Return the saved assignments by copy ID. A missing or damaged file reads as empty."""
    try:
        return decoding.from_json(disk.read(FILE), dict[str, Assignment])
    except FileNotFoundError:
        return {}
    except (msgspec.MsgspecError, OSError) as error:
        logger.warning("cannot read the saved assignments of replicated volumes: error=%s", error)
        return {}


def save(disk: Disk, assignments: Mapping[str, Assignment]) -> None:
    """Durably save the assignments. Raises OSError."""
    disk.mkdir(DIRECTORY)
    disk.replace(FILE, msgspec.json.encode(assignments))
