"""The node's decisions about hostnames that are stored with a task's data (see plan/volumes/hostnames.py).

Services can share a volume, so the volume has a record for each service. A renamed service finds its record
by the checksum of its program (`Record.program`).
"""

import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from swarmpy.model.ids import derive_hostname, is_engine_hostname
from swarmpy.model.images import repository_of
from swarmpy.model.messages import AssignedTask
from swarmpy.model.specs import template_view

MAX_RECORDS = 16
"""The most records per volume or folder. Beyond that, the oldest are dropped."""


class Record(msgspec.Struct, frozen=True, array_like=True):
    """The hostname with which a service has used some data."""

    service: str
    """The service's name without its stack's prefix, so that a copy of the stack matches too."""
    program: int
    """The checksum of its image's name, its command and its variables."""
    hostname: str


@dataclass(frozen=True, slots=True)
class Lookup:
    """Where to look for the hostname of a new container, and the record that applies if none is there."""

    sources: tuple[str, ...]
    default: Record
    derived: str
    """The hostname derived from the service's name and slot.

    Unlike the others, no user can have chosen it.
    """


def record_of(task: AssignedTask, hostname: str) -> Record:
    """Return the record of a task that has this hostname."""
    spec = template_view(task.template).container
    program = zlib.crc32(msgspec.json.encode([repository_of(spec.image), *spec.settings]))
    return Record(task.short_service_name, program, hostname)


def lookup(task: AssignedTask, body: Mapping[str, Any]) -> Lookup | None:
    """Return the hostname lookup for a create request.

    Return None if the task keeps no hostname, or if its container uses the hostname of its node or of another
    container.
    """
    host = body["HostConfig"]
    is_borrowed = host.get("UTSMode") or host.get("NetworkMode", "").partition(":")[0] in (
        "host",
        "container",
    )
    if task.kept_hostname is None or is_borrowed:
        return None
    default = record_of(task, task.kept_hostname.default)
    derived = derive_hostname(task.service_name, task.slot or task.node_id)
    return Lookup(task.kept_hostname.sources, default, derived)


def choose(stored: Sequence[Record], default: Record) -> str:
    """Return the hostname for a new container.

    Stored records are validated, because an imported archive can hold anything.
    """
    valid = [record for record in stored if is_engine_hostname(record.hostname)]
    own = [record for record in valid if record.service == default.service]
    renamed = [record for record in valid if record.program == default.program]
    return (own or renamed or [default])[0].hostname


def with_record(stored: Sequence[Record], record: Record) -> tuple[Record, ...]:
    """Return a source's records after a service has run on it."""
    if record in stored:
        return tuple(stored)
    return (record, *(item for item in stored if item.service != record.service))[:MAX_RECORDS]
