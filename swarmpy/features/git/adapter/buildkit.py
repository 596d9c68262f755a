"""`BuildKit`: builds with the Engine's BuildKit, in a cgroup with limits and under a source policy."""

import asyncio
import json
import os
import secrets
import shutil
import tarfile
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from weakref import WeakValueDictionary

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.features.git.adapter import buildx, contexts
from swarmpy.features.git.adapter.cgroup import MAX_PROCESSES, BuildCgroup
from swarmpy.features.git.plan import builders
from swarmpy.features.git.plan.dockerfile import BUILDKIT_ENGINE
from swarmpy.features.git.port import Output, RecordBuild, out_of_memory
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.streams.builds import Recipe
from swarmpy.ports import EngineError

TEMPORARY = "swarmpy.invalid/build"
"""The repository of the tags that last for one build. BuildKit would take an ID for a name in a registry."""
_NO_BUILDX = (
    "has no buildx: install the package docker-buildx, or docker-buildx-plugin with Docker's packages"
)
_TRIAL = Recipe(preamble="", bases=(), body='RUN ["/nothing"]', cache="trial", offline=True)


class BuildKit:
    """The Engine at `engine_url`. Contexts are unpacked below `directory`, which is this object's alone."""

    def __init__(self, client: DockerClient, engine_url: str, directory: Path, record: RecordBuild) -> None:
        self._client = client
        self._engine_url = engine_url
        self._directory = directory.absolute()
        self._record = record
        self._checking = asyncio.Lock()
        self._proven: object = None
        """The Engine and the buildx that have passed the trial."""
        self._cgroup_locks = WeakValueDictionary[str, asyncio.Lock]()
        self._running = 0
        self._busy_since = 0.0

    async def problem(self) -> str:
        """Return why BuildKit cannot be used and what to do, to follow the node's name, or ""."""
        info = await self._client.request("GET", "/info")
        if outdated := builders.engine_problem(info["ServerVersion"], BUILDKIT_ENGINE):
            return outdated
        if (program := buildx.find()) is None:
            return _NO_BUILDX
        programs = [info.get(key) for key in ("ServerVersion", "Driver", "CgroupDriver", "RuncCommit")]
        programs += [program, os.stat(program).st_ctime_ns]
        async with self._checking:
            if self._proven is None:
                await self._remove_leftovers()
            if self._proven != programs:
                try:
                    await self._try_guards()
                except (OSError, FailedPrecondition) as error:
                    return f"cannot confine BuildKit ({error}): upgrade its Engine and buildx"
                self._proven = programs
        return ""

    async def build(
        self,
        recipe: Recipe,
        bases: Sequence[str],
        context: AsyncIterator[bytes],
        output: Output,
        kept: AsyncExitStack,
    ) -> str:
        """Build from the images with the IDs `bases`. Return a tag that lasts as long as `kept`."""
        if problem := await self.problem():
            raise Unavailable(f"the node {problem}")
        names = [self._temporary_tag(kept) for _ in bases]
        for image_id, name in zip(bases, names, strict=True):
            await self._client.request("POST", f"/images/{image_id}/tag", query=_tag_query(name))
        result = self._temporary_tag(kept)
        # The cgroup's path is part of each step's cache key, so a stack always has the same one.
        cgroup = BuildCgroup(recipe.cache)
        lock = self._cgroup_locks.setdefault(recipe.cache, asyncio.Lock())
        flags = [f"--cgroup-parent={cgroup.path}", f"--tag={result}"]
        try:
            async with (
                lock,
                self._recording(result),
                self._workspace() as client,
                cgroup.limited(recipe.limits),
            ):
                await contexts.unpack(context, client.context)
                if failure := await client.build(recipe, recipe.dockerfile(names), names, flags, output):
                    await self._client.request("GET", "/version")  # without an Engine, the commit waits
                    raise _explain(failure, cgroup, recipe)
        except (OSError, ValueError) as error:
            raise FailedPrecondition(f"cannot run buildx: {error}") from None
        return result

    async def _try_guards(self) -> None:
        """Raise FailedPrecondition unless a step starts in our cgroup, and only from an allowed image.

        An Engine or buildx that lacks either ignores it silently. The image is empty, so no program runs.
        """
        cgroup = BuildCgroup(f"trial-{secrets.token_hex(8)}")
        flags = [f"--cgroup-parent={cgroup.path}"]
        async with AsyncExitStack() as kept, self._workspace() as client, cgroup.limited(_TRIAL.limits):
            image = self._temporary_tag(kept)
            query = {"fromSrc": "-", **_tag_query(image)}
            async with self._client.stream(
                "POST", "/images/create", query=query, upload=_empty_layer()
            ) as reply:
                await reply.read()
            await client.build(_TRIAL, _TRIAL.dockerfile([image]), [], flags, _discard)
            if cgroup.was_used():
                raise FailedPrecondition("it ignores the source policy")
            failure = await client.build(_TRIAL, _TRIAL.dockerfile([image]), [image], flags, _discard)
            if not cgroup.was_used():
                raise FailedPrecondition(f"a trial step did not start in its cgroup: {failure[:200]}")

    @asynccontextmanager
    async def _workspace(self) -> AsyncIterator[buildx.Buildx]:
        if (program := buildx.find()) is None:
            raise Unavailable(f"the node {_NO_BUILDX}")
        self._directory.mkdir(mode=0o700, exist_ok=True)
        client = buildx.Buildx(program, self._engine_url, Path(tempfile.mkdtemp(dir=self._directory)))
        try:
            client.context.mkdir()
            client.context.chmod(0o755)
            yield client
        finally:
            await asyncio.to_thread(shutil.rmtree, client.directory, ignore_errors=True)

    @asynccontextmanager
    async def _recording(self, tag: str) -> AsyncIterator[None]:
        """Report what a build leaves. Cache counts only when no build runs, so the last reports for all."""
        if not self._running:
            self._busy_since = time.monotonic()
        self._running += 1
        try:
            yield
        finally:
            try:
                with suppress(EngineError):
                    await self._record(time.monotonic() - self._busy_since, [tag], None)
            finally:
                self._running -= 1

    def _temporary_tag(self, kept: AsyncExitStack) -> str:
        name = f"{TEMPORARY}:{secrets.token_hex(12)}"
        kept.push_async_callback(self._untag, name)
        return name

    async def _untag(self, name: str) -> None:
        with suppress(EngineError):
            await self._client.request("DELETE", f"/images/{name}", query={"noprune": 1})

    async def _remove_leftovers(self) -> None:
        """Remove the files and tags of the builds during which the daemon was killed."""
        await asyncio.to_thread(shutil.rmtree, self._directory, ignore_errors=True)
        query = {"filters": json.dumps({"reference": [TEMPORARY]})}
        for image in await self._client.request("GET", "/images/json", query=query) or ():
            for tag in image.get("RepoTags") or ():
                if tag.startswith(f"{TEMPORARY}:"):
                    await self._untag(tag)


def _explain(failure: str, cgroup: BuildCgroup, recipe: Recipe) -> FailedPrecondition:
    if cgroup.ran_out_of_memory():
        return out_of_memory(recipe.limits)
    if cgroup.ran_out_of_processes():
        return FailedPrecondition(
            f"it reached the limit of {MAX_PROCESSES:,} processes and threads: run fewer jobs at once"
        )
    return FailedPrecondition(failure)


def _tag_query(name: str) -> dict[str, str]:
    return {"repo": TEMPORARY, "tag": name.rpartition(":")[2]}


async def _empty_layer() -> AsyncIterator[bytes]:
    yield tarfile.TarInfo("empty").tobuf() + bytes(2 * tarfile.BLOCKSIZE)


async def _discard(_text: str) -> None:
    pass
