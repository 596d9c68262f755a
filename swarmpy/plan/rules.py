"""What the leader and the API decide by: the core's rules, and those that features add."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, fields
from functools import cached_property
from typing import Any

from swarmpy.model.audit import Caller
from swarmpy.model.commands import AnyCommand
from swarmpy.plan.admission.declaration import CommandTable, Declaration
from swarmpy.plan.problems.model import Source
from swarmpy.state.changes import Change
from swarmpy.state.cluster_state import ClusterState

Recorder = Callable[[int, ClusterState, AnyCommand, list[Change], Caller | None], list[Change]]


@dataclass(frozen=True, kw_only=True)
class Rules:
    """Declarations and pure functions. Each field is a tuple, whose items apply in order."""

    commands: tuple[Declaration[Any], ...] = ()
    recorders: tuple[Recorder, ...] = ()
    """Extend the changes of a command that is no step of another, knowing who sent it."""
    problems: tuple[Source, ...] = ()
    """What is wrong now. These run several times a second, so they must not visit every task."""
    risks: tuple[Source, ...] = ()
    """What could go wrong, for `doctor --cluster`."""

    @cached_property
    def table(self) -> CommandTable:
        """The declarations by command. Raises ValueError if a command has two."""
        return CommandTable(self.commands)

    def extended(self, others: Iterable[Rules]) -> Rules:
        """Return these rules, followed by those of `others`."""
        parts = (self, *others)
        names = [field.name for field in fields(self)]
        return Rules(**{name: tuple(one for part in parts for one in getattr(part, name)) for name in names})


RulesSource = Callable[[], Rules]
"""Imports the rules when they are first needed, which on a worker is never."""
