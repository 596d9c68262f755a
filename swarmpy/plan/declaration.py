"""The declaration of a command, and the table of declarations.

A module with admission functions exports their declarations as `COMMANDS`. Admission, authorization, feature
gating and the audit log all look a command up in a table, which is built from a list of those modules.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass
from enum import Enum, auto
from itertools import chain
from typing import Any

from swarmpy.model.audit import Caller
from swarmpy.model.commands import AnyCommand, Command, Result
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.objects import User
from swarmpy.plan.levels import require_gate
from swarmpy.state.changes import Change
from swarmpy.state.cluster_state import ClusterState

Admitted = tuple[list[Change], Result]
AdmitStep = Callable[[int, ClusterState, AnyCommand, User | None], Admitted]
"""Admits a command on behalf of a user, by all the rules of the cluster."""

ROUTINE = ""
"""The audit phrase of a command that nodes or the leader's loops send, or that is a step of an operation with
a line of its own.
"""


class Permission(Enum):
    """What a command must act on for a deployer to send it. `RULES` in plan/access/commands.py checks it."""

    ADMIN = auto()
    """No deployer may send it."""
    NEW_SERVICE = auto()
    OWN_SERVICE = auto()
    OWN_SERVICES = auto()
    NEW_NETWORK = auto()
    OWN_NETWORK = auto()
    NEW_FILE = auto()
    OWN_FILE = auto()
    OWN_VOLUME = auto()
    OWN_IMAGE_NAME = auto()
    OWN_STACK = auto()
    OWN_FOLLOW = auto()
    OWN_DATA = auto()
    OWN_CHOICES = auto()


@dataclass(frozen=True, slots=True)
class WithVoters[C: Command]:
    """An admission function that also receives which voting Raft members are reachable, by node ID."""

    function: Callable[[int, ClusterState, C, Mapping[str, bool]], Admitted]


@dataclass(frozen=True, slots=True)
class Compound[C: Command]:
    """An admission function that admits other commands for the caller. Only their changes are checked."""

    function: Callable[[int, ClusterState, C, Caller | None, AdmitStep], Admitted]


@dataclass(frozen=True, slots=True)
class Declaration[C: Command]:
    """How a command is admitted, who may send it, whether it is gated, and what the audit log says."""

    command: type[C]
    admit: Callable[[int, ClusterState, C], Admitted] | WithVoters[C] | Compound[C]
    """Takes the cluster time (ns), and returns the changes and the result. Raises ClusterError."""
    permission: Permission = Permission.ADMIN
    _: KW_ONLY
    gated: str = ""
    """For a command that is new in this version, a plural noun for the error while the gate is closed."""
    audit: str = "cluster state changed"
    """The phrase that is logged if none of its changes has a line of its own (plan/audit.py), or ROUTINE."""

    def check_gate(self, state: ClusterState) -> None:
        """Raise FailedPrecondition if the command must wait for the upgrade to complete."""
        if self.gated:
            require_gate(state, self.gated)


class CommandTable:
    """Declarations by the type of their command. Raises ValueError if a command has two."""

    def __init__(self, *groups: Iterable[Declaration[Any]]) -> None:
        self._declarations: dict[type[Command], Declaration[Any]] = {}
        for declaration in chain(*groups):
            if declaration.command in self._declarations:
                raise ValueError(f"{declaration.command.__name__} is declared twice")
            self._declarations[declaration.command] = declaration

    def __iter__(self) -> Iterator[Declaration[Any]]:
        return iter(self._declarations.values())

    def find(self, command: Command) -> Declaration[Any]:
        """Return the command's declaration.

        An undeclared command gets one that only admins may send, and that always refuses it.
        """
        return self._declarations.get(type(command)) or Declaration(type(command), _refuse)


def _refuse(_now: int, _state: ClusterState, command: Command) -> Admitted:
    raise InvalidArgument(f"the command {command.__struct_config__.tag} is not supported here")
