"""Compatibility of the fields stored in the Raft log and snapshots.

Every version must read what earlier ones wrote. During an upgrade, an older version must also read what a
newer one writes, unless a new feature is used.

`kept.txt` has a section per version. Add a line for each new field to the last section.
"""

import annotationlib
import enum
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
from msgspec import inspect

from swarmpy.model.codec import StrictStruct
from swarmpy.model.conditions import Condition, Incident, TaskNote
from swarmpy.model.disks import DiskPressure
from swarmpy.model.network.host_usage import HostAddress, HostPort, HostRoute, HostUsage
from swarmpy.model.network.paths import BrokenPath, PathVerdict
from swarmpy.model.objects import (
    DeviceAccess,
    ForeignWriter,
    Liveness,
    NodeDescription,
    PortStatus,
    ReplicaSupport,
    Resource,
    Reuse,
    StandbyImage,
    TaskStatus,
)
from swarmpy.state.changes import Batch
from swarmpy.state.serialization import SnapshotChunk

STORED_FIELDS_FILE = Path(__file__).with_name("kept.txt")
NODE_REPORTED = {
    Incident,
    Liveness,
    DeviceAccess,
    DiskPressure,
    NodeDescription,
    ReplicaSupport,
    StandbyImage,
    ForeignWriter,
    TaskStatus,
    PortStatus,
    Reuse,
    Resource,
    HostUsage,
    HostPort,
    HostAddress,
    HostRoute,
    Condition,
    TaskNote,
    BrokenPath,
    PathVerdict,
}
"""Structs that nodes report again to each new leader, so a dropped field is restored.

The leader's `Liveness` is not restored, but it only refines the handling of a node for some minutes.
"""
EMPTY = ("''", "0", "()", "{}", "None", "False", "b''")


def types(*roots: type) -> list[type]:
    """Return all structs and enums reachable from `roots`."""
    found: dict[type, None] = {}

    def visit(kind: Any) -> None:
        if isinstance(kind, inspect.StructType | inspect.EnumType):
            if kind.cls in found:
                return
            found[kind.cls] = None
        if isinstance(kind, inspect.Type | inspect.Field):
            for name in kind.__struct_fields__:
                visit(getattr(kind, name))
        elif isinstance(kind, tuple):
            for item in kind:
                visit(item)

    for root in roots:
        visit(inspect.type_info(root))
    return sorted(found, key=lambda item: item.__name__)


def format_annotation(annotation: Any) -> str:
    """Format an annotation as in source code. Those of `SnapshotChunk` are generated."""
    return re.sub(
        r"(?:\w+\.)+(?=\w)", "", annotation.__name__ if type(annotation) is type else str(annotation)
    )


def lines(kind: type) -> Iterator[str]:
    """Yield the type's fields or members in the format of `kept.txt`."""
    if issubclass(kind, enum.Enum):
        yield from (f"{kind.__name__}.{item.name} = {item.value!r}" for item in kind)
        return
    words = {
        name: word
        for base in reversed(kind.__mro__)
        for name, word in annotationlib.get_annotations(base, format=annotationlib.Format.STRING).items()
    }
    for field in msgspec.structs.fields(kind):
        line = f"{kind.__name__}.{field.encode_name}: {format_annotation(words[field.name])}"
        if field.default_factory is not msgspec.NODEFAULT:
            line += f" = {field.default_factory()!r}"
        elif isinstance(field.default, msgspec.Struct):
            line += f" = {type(field.default).__name__}()"
        elif isinstance(field.default, enum.Enum):
            line += f" = {type(field.default).__name__}.{field.default.name}"
        elif field.default is not msgspec.NODEFAULT:
            line += f" = {field.default!r}"
        yield line


def test_stored_fields_stay_compatible() -> None:
    now = [line for kind in types(Batch, SnapshotChunk) for line in lines(kind)]
    first, *later = STORED_FIELDS_FILE.read_text().split("# ")[1:]
    before = [line for section in (first, *later) for line in section.splitlines()[1:] if line]
    assert set(before) - set(now) == set(), "stored fields must not be removed or changed"
    assert set(now) - set(before) == set(), (
        f"these are new: add them to the last section of {STORED_FIELDS_FILE.name}"
    )
    known = {line.partition(".")[0] for line in first.splitlines()}
    for section in later:
        added = [line for line in section.splitlines()[1:] if ": " in line]
        for line in (line for line in added if line.partition(".")[0] in known):
            assert line.endswith(tuple(f" = {value}" for value in EMPTY)), (
                f"{line}: a new field must have an empty default"
            )
        known |= {line.partition(".")[0] for line in added}


def test_manager_owned_structs_are_strict() -> None:
    structs = {item for item in types(Batch, SnapshotChunk) if issubclass(item, msgspec.Struct)}
    loose = {struct for struct in structs if not struct.__struct_config__.forbid_unknown_fields}
    assert loose == NODE_REPORTED
    assert {item for item in structs - NODE_REPORTED if not item.__struct_config__.omit_defaults} == set()
    assert StrictStruct not in structs
