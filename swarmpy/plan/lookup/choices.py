"""Looks up the choices of `swarmpy set`. A preview has those of its parent too."""

from collections.abc import Iterator
from typing import NamedTuple

from swarmpy.model.choices import KINDS, ChoiceKind
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Choices
from swarmpy.state.cluster_state import ClusterState


class Choice(NamedTuple):
    """One value of one kind, for the service or stack `name`."""

    kind: ChoiceKind
    name: str
    value: str

    @property
    def summary(self) -> str:
        """Its effect, in one phrase."""
        return self.kind.effect.replace("{}", self.value)

    @property
    def removal(self) -> str:
        """The command that ends it."""
        return self.kind.command(self.name, self.value, remove=True)


def values(state: ClusterState, kind: ChoiceKind, name: str) -> tuple[str, ...]:
    """Return the sorted values of a kind for the service or stack `name`, which need not exist."""
    if not state.choices.rows:
        return ()
    return tuple(sorted({one.value for one in applying(state, kind.scope, name) if one.kind is kind}))


def is_chosen(state: ClusterState, kind: ChoiceKind, name: str, value: str = "") -> bool:
    """Return whether the service or stack has this value, or a kind that takes none."""
    return value in values(state, kind, name)


def applying(state: ClusterState, scope: str, name: str) -> Iterator[Choice]:
    """Yield the choices of a service or stack. Those that a preview inherits have its parent's `name`."""
    yield from unpacked(state.choices.get(f"{scope}/{name}"))
    stack = name if scope == "stack" else stack_of_name(state, name)
    follow = state.follows.get(stack)
    if follow is not None and follow.parent and name.startswith(stack):
        inherited = state.choices.get(f"{scope}/{follow.parent}{name.removeprefix(stack)}")
        yield from (one for one in unpacked(inherited) if one.kind.is_inherited)


def unpacked(item: Choices | None) -> Iterator[Choice]:
    """Yield the choices of a stored object. A kind that only a later version knows has no effect."""
    if item is not None:
        for key in sorted(item.values.keys() & KINDS.keys()):
            yield from (Choice(KINDS[key], item.name, value) for value in item.values[key])


def stack_of_name(state: ClusterState, service: str) -> str:
    """Return the stack of the service with this name, or "".

    If there is no such service, it is the longest stack on record that the name fits.
    """
    if found := state.service_named(service):
        return found.view.labels.get(NAMESPACE_LABEL, "")
    fitting = (service[:end] for end in range(len(service) - 1, 0, -1) if service[end] == "_")
    return next((one for one in fitting if one in state.follows or one in state.stack_settings), "")
