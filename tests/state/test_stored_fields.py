"""What managers keep, field by field. Some version wrote it, and each later one must read it; while a cluster is
upgraded, an earlier one must read what the later one writes, unless something new was asked for.

`kept.txt` has a section for each version that brought something. Whoever adds a field adds its line to the last one.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
from msgspec import inspect

from swarmpy.model.codec import StrictStruct
from swarmpy.model.objects import NodeDescription, PortStatus, Resource, TaskStatus
from swarmpy.state.changes import Batch
from swarmpy.state.serialization import SnapshotChunk

KEPT = Path(__file__).with_name("kept.txt")
SAID = {NodeDescription, TaskStatus, PortStatus, Resource}
"""What nodes say, and say again to each new leader: a field that is left out comes back."""
EMPTY = ("''", "0", "()", "{}", "None", "False", "b''")


def types(*roots: type) -> list[type]:
    """All structs and enumerations that these are made of."""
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


def spelled(annotation: Any) -> str:
    """An annotation as it is written in source code; ImagePart's are generated."""
    return re.sub(
        r"(?:\w+\.)+(?=\w)", "", annotation.__name__ if type(annotation) is type else str(annotation)
    )


def lines(kind: type) -> Iterator[str]:
    """Its fields or members, as they are kept."""
    if issubclass(kind, enum.Enum):
        yield from (f"{kind.__name__}.{item.name} = {item.value!r}" for item in kind)
        return
    words = {
        name: word
        for base in reversed(kind.__mro__)
        for name, word in vars(base).get("__annotations__", {}).items()
    }
    for field in msgspec.structs.fields(kind):
        line = f"{kind.__name__}.{field.encode_name}: {spelled(words[field.name])}"
        if field.default_factory is not msgspec.NODEFAULT:
            line += f" = {field.default_factory()!r}"
        elif isinstance(field.default, msgspec.Struct):
            line += f" = {type(field.default).__name__}()"
        elif isinstance(field.default, enum.Enum):
            line += f" = {type(field.default).__name__}.{field.default.name}"
        elif field.default is not msgspec.NODEFAULT:
            line += f" = {field.default!r}"
        yield line


def test_what_was_kept_once_is_read_for_ever() -> None:
    now = [line for kind in types(Batch, SnapshotChunk) for line in lines(kind)]
    first, *later = KEPT.read_text().split("# ")[1:]
    before = [line for section in (first, *later) for line in section.splitlines()[1:] if line]
    assert set(before) - set(now) == set(), "logs and snapshots hold these: they cannot go or change"
    assert set(now) - set(before) == set(), f"these are new: add them to the last section of {KEPT.name}"
    known = {line.partition(".")[0] for line in first.splitlines()}
    for section in later:
        added = [line for line in section.splitlines()[1:] if ": " in line]
        for line in (line for line in added if line.partition(".")[0] in known):
            assert line.endswith(tuple(f" = {value}" for value in EMPTY)), (
                f"{line}: a new field's default is empty"
            )
        known |= {line.partition(".")[0] for line in added}


def test_all_that_managers_decide_is_read_whole_or_not_at_all() -> None:
    structs = {item for item in types(Batch, SnapshotChunk) if issubclass(item, msgspec.Struct)}
    loose = {struct for struct in structs if not struct.__struct_config__.forbid_unknown_fields}
    assert loose == SAID
    assert {item for item in structs - SAID if not item.__struct_config__.omit_defaults} == set()
    assert StrictStruct not in structs
