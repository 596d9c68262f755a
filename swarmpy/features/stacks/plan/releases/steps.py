"""The steps that a release has yet to apply, as it stores them."""

import zlib
from collections.abc import Iterable, Sequence

from swarmpy.features.stacks.plan.deploy import Step
from swarmpy.model import codec
from swarmpy.model.commands import AnyCommand, UpdateService

MAX_BYTES = 256 * 1024
"""Limit for a release's compressed steps, and for its compressed specs. Both must fit in a Raft log entry."""


class StoredStep(codec.StrictStruct, frozen=True, kw_only=True):
    """One command. `subject` is the kind and name of its object."""

    subject: str
    command: AnyCommand
    after: tuple[str, ...] = ()
    """The IDs of removed services whose tasks must have stopped first."""
    ignores_dependencies: bool = False

    @property
    def service_name(self) -> str:
        """The name of its object if that is a service, or else ""."""
        kind, _, name = self.subject.partition(" ")
        return name if kind == "service" else ""

    @property
    def keeps_run(self) -> bool:
        """Whether it changes a job without running it. A job among `Release.changed` counts as run."""
        return isinstance(self.command, UpdateService) and self.command.keeps_run


def from_plan(steps: Iterable[Step]) -> list[StoredStep]:
    """Return those of a plan's steps that have a command."""
    stored: list[StoredStep] = []
    stopping: list[Step] = []
    for step in steps:
        if step.command is not None:
            after = tuple(one.id for one in stopping if one.stage < step.stage)
            stopping = [one for one in stopping if one.id not in after]
            if step.awaits_tasks:
                stopping.append(step)
            stored.append(
                StoredStep(
                    subject=f"{step.kind} {step.name}",
                    command=step.command,
                    after=after,
                    ignores_dependencies=step.ignores_dependencies,
                )
            )
    return stored


def encode(steps: Sequence[StoredStep]) -> bytes:
    """Return the value of `Release.steps`."""
    return pack(steps) if steps else b""


def pack(steps: Sequence[StoredStep]) -> bytes:
    """Like `encode`, but never empty, for a release that must count as being applied even without steps."""
    return zlib.compress(codec.encode(steps))


def decode(data: bytes) -> list[StoredStep]:
    """Return the steps in `Release.steps`."""
    return list(codec.decode_any(list[StoredStep], zlib.decompress(data))) if data else []
