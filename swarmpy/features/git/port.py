"""The interfaces to git repositories, registries and a node's builder.

Methods raise Unavailable if another try may succeed, and another ClusterError if the commit is at fault.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import dataclass
from typing import Annotated, Any, Protocol

import msgspec

from swarmpy.features.git.plan import deployment, preview_hosts, preview_routes, status, variables
from swarmpy.features.git.plan.builds import Section
from swarmpy.features.git.plan.remotes import Listing
from swarmpy.features.stacks.plan import reading
from swarmpy.features.stacks.plan.label_routes import choice, conversion
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.grants import Grant
from swarmpy.model.labels.compose import Keeps
from swarmpy.model.objects import (
    BuildLimits,
    EnvSettings,
    Follow,
    FollowSettings,
    GitRepository,
    StackSettings,
)
from swarmpy.model.streams.builds import Recipe
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState

Output = Callable[[str], Awaitable[None]]
RecordBuild = Callable[[float, Sequence[str], Sequence[str] | None], Awaitable[None]]
"""Records a finished build, so that the node can later remove what the build has left in the Engine.

It takes the build's duration in seconds, its tags, and the classic builder's steps (None for BuildKit).
"""
PRIVATE_IMAGE = "a private image needs 'swarmpy stack follow --registry-auth', and previews cannot use one"


class LoadOptions(msgspec.Struct, frozen=True, kw_only=True):
    """All that the Compose loader knows besides the commit."""

    stack: str
    files: tuple[str, ...] = ()
    variables: dict[str, str] = {}
    env: EnvSettings = EnvSettings()
    compose_env_files: bool = False
    has_compose_reading: bool = False
    keeps: Keeps = "nothing"
    inherited_reading: frozenset[str] = frozenset()
    """For a preview, the names of its services that production reads by the rules of Docker, not of Compose.
    """
    reads_override: bool = False
    """Whether `stack deploy` has chosen the override file for the stack."""
    provided: dict[str, str] = {}
    """swarmpy's own variables. They are interpolated, and are no part of `.env`."""
    withheld: frozenset[tuple[str, str]] = frozenset()
    """For a preview, the path and name of production's credentials, as in `FollowSettings.entries`."""
    erased: dict[str, str] = {}
    """While new variables are being tried, the stored variables that the new ones would remove."""
    run: str = ""
    """The key of a service that is loaded despite its profile. Only the images that it needs are built."""
    no_deps: bool = False
    commit: str = ""
    branch: str = ""
    parent: str = ""
    is_preview: bool = False
    deployed: dict[str, Any] = {}
    """The specs of the stack's services, by name."""
    recorded: tuple[str, ...] | None = None
    """The names of the last deployment's variables."""
    networks: tuple[dict[str, Any], ...] = ()
    """The name, `Internal` and `Options` of the networks that the stack is granted."""
    grants: tuple[str, ...] = ()
    routed: dict[str, str] = {}
    """By address, the service of each route from `--route`."""
    stack_settings: StackSettings | None = None
    """For a preview, what it takes from the settings of its parent."""
    parent_hosts: dict[str, tuple[str, ...]] = {}
    """For a preview, each service's hosts in production."""
    label_inputs: conversion.Inputs | None = None
    """For a preview, the inputs for converting the labels of other proxies, such as Traefik, to routes."""

    @classmethod
    def of(cls, state: ClusterState, follow: Follow, settings: FollowSettings, commit: str) -> LoadOptions:
        """Return the options for a commit of a stack or preview."""
        owner = Owner(state, follow.id)
        granted = (item for item in state.networks if owner.has_grant(Grant("network", item.name)))
        values, env = variables.stored(settings, previews=bool(follow.parent))
        override = stored.of(state, follow.parent or follow.id).override
        inherited = preview_routes.inherited(state, follow) if follow.parent else None
        return cls(
            stack=follow.id,
            files=settings.files,
            variables=values,
            env=env,
            compose_env_files=status.origin_of(state, follow).compose_env_files,
            has_compose_reading=(follow.parent or follow.id) in state.compose_readings,
            keeps=reading.keeps(state, follow.parent or follow.id),
            inherited_reading=reading.inherited(state, follow),
            reads_override=override is not None and override.is_read,
            provided={preview_hosts.VARIABLE: follow.host} if follow.parent else {},
            withheld=variables.credentials(settings) if follow.parent else frozenset(),
            commit=commit,
            branch=follow.branch,
            grants=tuple(map(str, owner.grants)),
            routed=stored.routed(stored.of(state, follow.parent or follow.id)),
            stack_settings=inherited,
            parent_hosts=preview_routes.parent_hosts(state, follow) if follow.parent else {},
            label_inputs=choice.inputs_of(state, inherited) if inherited else None,
            parent=follow.parent,
            is_preview=bool(follow.parent),
            deployed=deployment.deployed_specs(state, follow.id),
            recorded=history.variables_in_use(state, follow.id),
            networks=tuple(
                {"Name": item.name, "Internal": item.view.internal, "Options": item.view.options}
                for item in granted
            ),
        )


class LfsObject(msgspec.Struct, frozen=True):
    """The content for which a pointer of Git LFS stands."""

    oid: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]
    size: Annotated[int, msgspec.Meta(ge=0)]


class Project(msgspec.Struct, frozen=True, kw_only=True):
    """A loaded commit. `request` has the objects of its stack, which an `error` may leave incomplete."""

    author: str = ""
    subject: str = ""
    committed_at: int = 0
    """The commit's time in seconds since the epoch, as the committer claims it."""
    request: dict[str, Any] = {}
    sections: list[Section] = []
    warnings: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    """The names of the project's objects and env files. They are not masked in the build's log."""
    error: str = ""
    """A line for each reason why it cannot be deployed."""
    lacks_compose_file: bool = False
    """If so, `error` is one message of several lines."""
    lfs_files: dict[str, LfsObject] = {}
    """By path, the files that it uses and that are still pointers."""
    has_stand_ins: bool = False
    """Whether `request` has placeholder values for required variables that are unset. `error` names those."""


@dataclass(frozen=True, slots=True)
class Checkout:
    """A commit, and a function that yields the context of one of its sections as a tar archive."""

    project: Project
    context: Callable[[int], AsyncIterator[bytes]]


class Repositories(Protocol):
    """Remote git repositories."""

    async def list_branches(
        self, repository: GitRepository, *, with_default: bool = False, with_tags: bool = False
    ) -> Listing:
        """Ask for the branches. Without a `host_key`, any is accepted."""

    def check_out(
        self, repository: GitRepository, commit: str, options: LoadOptions
    ) -> AbstractAsyncContextManager[Checkout]:
        """Fetch and load a commit. Its files exist for the duration of the block."""


@dataclass(frozen=True, slots=True)
class TagLookup:
    """The digest of a tag, or why its registry gave none."""

    digest: str = ""
    error: str = ""
    is_down: bool = False
    """Whether the registry is unreachable or overloaded, as opposed to refusing the request."""


class Registries(Protocol):
    """Image registries. `auth` is an X-Registry-Auth value or ""."""

    async def look_up(self, name: str, auth: str) -> TagLookup:
        """Ask about NAME:TAG, in a way that Docker Hub does not count as a pull."""

    async def describe(self, reference: str, auth: str) -> tuple[str, list[dict[str, str]]] | None:
        """Return an image's digest and platforms, or None if there is no answer. Raises RateLimitError."""


class Builder(Protocol):
    """The local Engine's builder. Methods also raise EngineError."""

    async def pull(self, reference: str, auth: str) -> None:
        """Pull an image, even if the Engine has it."""

    async def buildkit_problem(self) -> str:
        """Return why BuildKit cannot be used and what to do, or "".

        The text is worded to follow the node's name in a message.
        """

    async def build(
        self,
        recipe: Recipe,
        bases: list[str],
        context: AsyncIterator[bytes],
        output: Output,
        kept: AsyncExitStack,
    ) -> str:
        """Build an image from the local images `bases`. Return a reference that lasts as long as `kept`."""


class OutOfMemory(FailedPrecondition):
    """A build has reached its memory limit."""


def out_of_memory(limits: BuildLimits) -> OutOfMemory:
    """Return a builder's error for a step that the kernel has killed."""
    return OutOfMemory(f"it needed more than {limits.memory >> 20:,} MiB of memory: raise --build-memory")


async def _no_wording(_values: frozenset[str]) -> frozenset[str]:
    return frozenset()


@dataclass(frozen=True, slots=True)
class GitPorts:
    """A node's ports for repositories, registries and the builder."""

    repositories: Repositories
    registries: Registries
    builder: Builder | None = None
    wording: Callable[[frozenset[str]], Awaitable[frozenset[str]]] = _no_wording
    """Returns the fixed parts of swarmpy's messages that contain one of the given values."""
