"""The calls that connect a client to the container of a one-off command."""

import msgspec

from swarmpy.model.calls import Done, NodeCall
from swarmpy.model.streams.task_access import Reply


class AttachParams(msgspec.Struct, frozen=True, kw_only=True):
    """Parameters of ATTACH."""

    task: str


class ControlParams(msgspec.Struct, frozen=True, kw_only=True):
    """Parameters of CONTROL: the name of a signal, or else the terminal's size."""

    task: str
    signal: str = ""
    rows: int = 0
    columns: int = 0


ATTACH = NodeCall("one-off.attach", AttachParams, Reply, timeout=None)
"""Carries the input and output of a container that has yet to start, in the messages of task_access.py."""
CONTROL = NodeCall("one-off.control", ControlParams, Done, timeout=15.0)
"""Signals the command, or resizes its terminal."""
