"""Messages of the stream on which a node builds an image of a followed stack.

The manager sends the `Recipe`, and answers the node's requests for the blobs of pushed base images. After the
node's `{"context": true}` it sends the context, a tar archive, as `{"data": BYTES}` and then `{}`. The node
sends `Event`s, the last of which has the image or the error, and then serves the image's blobs.
"""

from collections.abc import Sequence

import msgspec

from swarmpy.model.calls import Empty, NodeCall
from swarmpy.model.objects import BuildLimits, Image

RESERVED_ARGUMENTS = "BUILDKIT_"
"""The prefix of the build arguments that configure BuildKit, and could select a frontend or a cache."""


class Base(msgspec.Struct, frozen=True, kw_only=True):
    """An image that a build starts or copies from: a pushed `image`, or else `reference` in its registry."""

    reference: str
    auth: str = ""
    image: Image | None = None


class Recipe(msgspec.Struct, frozen=True, kw_only=True):
    """A Dockerfile that names no image. The node puts a stage for each base between its two parts."""

    preamble: str
    bases: tuple[Base, ...]
    body: str
    arguments: dict[str, str] = {}
    labels: dict[str, str] = {}
    extra_hosts: tuple[str, ...] = ()
    offline: bool = False
    no_cache: bool = False
    shm_size: int = 0
    limits: BuildLimits = BuildLimits()
    cache: str = ""
    """The name of the stack's caches in BuildKit, or "" for the classic builder. See `CHECK_BUILDKIT`."""
    secrets: dict[str, bytes] = {}

    def __repr__(self) -> str:
        return f"Recipe(cache={self.cache!r})"

    def dockerfile(self, bases: Sequence[str]) -> str:
        """Return the whole Dockerfile, given the local name of each base."""
        stages = (f"FROM {name} AS base_{index}" for index, name in enumerate(bases))
        return "\n".join([self.preamble, *stages, self.body, ""])


class Event(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Some output, or the end of the build."""

    output: str = ""
    image: Image | None = None
    failed: str = ""
    out_of_memory: bool = False
    """Whether it `failed` at its memory limit."""


class BuildKitStatus(msgspec.Struct, frozen=True, kw_only=True):
    """Why a node cannot use BuildKit and what to do, to follow its name, or "" if it can."""

    problem: str = ""


BUILD = NodeCall("git.build", Empty, Event, timeout=None)
CHECK_BUILDKIT = NodeCall("git.check-buildkit", Empty, BuildKitStatus, timeout=120.0)
"""The node tries whether its BuildKit obeys limits and a source policy. Only then is it sent a `cache`."""
