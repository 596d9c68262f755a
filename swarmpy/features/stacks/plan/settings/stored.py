"""Reads and writes a stack's settings."""

from msgspec.structs import replace

from swarmpy.model import codec
from swarmpy.model.errors import InvalidArgument, Unavailable
from swarmpy.model.objects import Release, StackSettings
from swarmpy.plan.admission import choices
from swarmpy.plan.settings.specs import initial
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

MAX_BYTES = 128 * 1024
"""Limit for a stack's settings, which each release writes to the Raft log."""


def of(state: ClusterState, stack: str) -> StackSettings:
    """Return a stack's settings."""
    return state.stack_settings.get(stack) or initial(state, stack)


def of_release(release: Release) -> StackSettings:
    """Return the settings that a release's specs include."""
    return release.settings or StackSettings(id=release.stack)


def routed(settings: StackSettings) -> dict[str, str]:
    """Return by address the key in the Compose file of each service that has a route from `--route`."""
    given = settings.routes.items()
    return {address: one.service.removeprefix(f"{settings.id}_") for address, one in given if one.replaces}


def put(state: ClusterState, settings: StackSettings) -> list[Put]:
    """Return the change that stores settings, which must derive from those in `state`.

    Raises ClusterError.
    """
    old = state.stack_settings.get(settings.id)
    if old is not None and old.version != settings.version:
        raise Unavailable(f"the settings of stack {settings.id} have changed meanwhile: try again")
    if len(codec.encode(settings)) > MAX_BYTES:
        raise InvalidArgument(
            f"the settings of stack {settings.id} exceed {MAX_BYTES >> 10} KiB: end some that 'swarmpy "
            f"stack settings {settings.id}' lists"
        )
    return [Put(settings, "settings changed")] if settings != old else []


def after_removal(state: ClusterState, stack: str) -> list[Change]:
    """Delete a removed stack's settings.

    A stack that follows a repository keeps its routes and its choices.
    """
    settings = state.stack_settings.get(stack)
    follow = state.follows.get(stack)
    if follow and (follow.settings or follow.parent):
        kept = settings and replace(settings, replicas={}, suspended=(), declared={})
        return [Put(kept, "stack removed")] if kept else []
    changes: list[Change] = [Delete("stack-setting", stack, "stack removed")] if settings else []
    return [*changes, *choices.after_stack_removal(state, stack)]


def differ(state: ClusterState, settings: StackSettings | None) -> bool:
    """Return whether a deployment needs a release for its settings alone."""
    return settings is not None and settings != of(state, settings.id)
