"""What the leader and the API decide by: the core's rules, and those that features add."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, fields
from functools import cached_property
from typing import Any, NamedTuple

from swarmpy.model.audit import Caller
from swarmpy.model.commands import AnyCommand
from swarmpy.model.network.resolution import Resolution
from swarmpy.model.objects import Service, User
from swarmpy.plan.declaration import Admitted, CommandTable, Declaration
from swarmpy.plan.explanation import Explanation
from swarmpy.plan.problem_types import Problem, Source
from swarmpy.state.cluster_state import ClusterState

Recorder = Callable[[int, ClusterState, AnyCommand, Admitted, Caller | None], Admitted]
Wrapper = Callable[[int, ClusterState, Callable[[AnyCommand], Admitted], AnyCommand], Admitted]
"""Takes the cluster time (ns), the state, the function that admits a command, and the command."""
Amendment = Callable[[int, ClusterState, AnyCommand, Admitted], Admitted]
"""Takes the cluster time (ns), the state before a command, the command and its outcome so far."""
Notes = Callable[[int, ClusterState, Service], Iterable[str]]
"""Takes the time (ns), the state and a service."""
Samples = Iterable[tuple[Mapping[str, str], float]]
"""The labels and the value of each series of a metric."""


class Gauge(NamedTuple):
    """A Prometheus gauge. Its name lacks the prefix `swarmpy_`."""

    name: str
    help: str
    value: float | Samples


@dataclass(frozen=True, slots=True)
class VolumeField:
    """A JSON field in the API's list of volumes. An unreachable node lists its values under `plural`."""

    name: str
    plural: str
    values: Callable[[int, ClusterState, User | None], Mapping[tuple[str, str], object]]
    """By volume name and node ID, given the wall-clock time (ns), the state and any restricted user."""


@dataclass(frozen=True, slots=True)
class DnsCheck:
    """Risks that depend on public DNS. `risks` gets the answers for `names`, except those that never came."""

    names: Callable[[ClusterState], Iterable[str]]
    risks: Callable[[ClusterState, Mapping[str, Resolution]], Iterable[Problem]]


@dataclass(frozen=True, kw_only=True)
class Rules:
    """Declarations and pure functions. Each field is a tuple, whose items apply in order."""

    commands: tuple[Declaration[Any], ...] = ()
    amendments: tuple[Amendment, ...] = ()
    """Checks that see every admitted command, also the steps of a stack, and may refuse it with a
    ClusterError.
    """
    notes: tuple[Notes, ...] = ()
    """What `explain` adds about a service."""
    explainers: tuple[Callable[[int, ClusterState, str, Rules], Explanation | None], ...] = ()
    """Functions that explain a reference that names no service, task or node, or return None."""
    gauges: tuple[Callable[[int, ClusterState], Iterable[Gauge]], ...] = ()
    """The metrics that the leader adds, given the wall time (ns)."""
    wrappers: tuple[Wrapper, ...] = ()
    """Admit a command that is no step of another, and may change it first."""
    recorders: tuple[Recorder, ...] = ()
    """Extend the outcome of a command that is no step of another, knowing who sent it."""
    problems: tuple[Source, ...] = ()
    """What is wrong now. These run several times a second, so they must not visit every task."""
    risks: tuple[Source, ...] = ()
    """What could go wrong, for `doctor --cluster`."""
    dns_checks: tuple[DnsCheck, ...] = ()
    volume_fields: tuple[VolumeField, ...] = ()

    @cached_property
    def table(self) -> CommandTable:
        """The declarations by command. Raises ValueError if a command has two."""
        return CommandTable(self.commands)

    def amended(self, now: int, state: ClusterState, command: AnyCommand, admitted: Admitted) -> Admitted:
        """Return the outcome of a command after all `amendments`. Raises ClusterError."""
        for amend in self.amendments:
            admitted = amend(now, state, command, admitted)
        return admitted

    def extended(self, others: Iterable[Rules]) -> Rules:
        """Return these rules, followed by those of `others`."""
        parts = (self, *others)
        names = [field.name for field in fields(self)]
        return Rules(**{name: tuple(one for part in parts for one in getattr(part, name)) for name in names})


RulesSource = Callable[[], Rules]
"""Imports the rules when they are first needed, which on a worker is never."""
