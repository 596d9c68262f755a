"""The call by which the leader has a node take one step of a checkpoint. Any step may be repeated."""

from typing import Literal

import msgspec

from swarmpy.model.calls import NodeCall
from swarmpy.model.streams.snapshots import Holds


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """What to do about the copies with this `number`."""

    action: Literal["precopy", "complete", "restore", "discard"]
    number: int
    volumes: tuple[str, ...]
    seconds: float = 0.0
    """The time that completing the copy may take."""
    threshold: int = 0
    """The percentage of the disk that must not be reached."""
    task: str = ""
    """The ID of the task that starts once the copy is complete."""
    suffix: str = ""
    requested: bool = False
    """As in `Checkpoint`."""
    holds: Holds = Holds()
    keeps_copies: bool = False
    """Whether snapshots go on using the copies. The leader sets this and `holds` only when it makes
    the call.
    """


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """The end of a step. Until then the node sends empty messages. A refusal has changed no volume."""

    end: bool = False
    refusal: str = ""


STEP = NodeCall("checkpoint.step", Step, Outcome, timeout=60.0)
