"""The stream in which a node reports its clock and the findings of its own `swarmpy doctor`.

The manager sends an empty message, which the node answers at once with `Time`. `Report` follows.
"""

from typing import Annotated, Literal

import msgspec

from swarmpy.model.calls import Empty, NodeCall

_Text = Annotated[str, msgspec.Meta(max_length=2000)]


class Time(msgspec.Struct, frozen=True):
    """The node's wall clock, in ns since the epoch."""

    now: int


class HostFinding(msgspec.Struct, frozen=True, order=True):
    """The result of one check, as `swarmpy doctor --format json` prints it."""

    check: _Text
    status: Literal["ok", "warning", "error"]
    message: _Text
    fix: _Text = ""


class Report(msgspec.Struct, frozen=True):
    """All of a node's findings."""

    findings: Annotated[tuple[HostFinding, ...], msgspec.Meta(max_length=200)]


EXAMINE = NodeCall("doctor", Empty, Report, timeout=20.0)
