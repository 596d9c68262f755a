"""`EngineBuilder`: checks a recipe's base images, gives it to one of two builders, and watches the disks."""

import asyncio
import os
import shutil
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack
from pathlib import Path

from swarmpy.adapters.docker import DockerEngine
from swarmpy.features.disks.adapter.resources import engine_directories
from swarmpy.features.git.adapter.buildkit import BuildKit
from swarmpy.features.git.adapter.classic import ClassicBuilder
from swarmpy.features.git.port import Output, RecordBuild
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.streams.builds import Base, Recipe

DISK_INTERVAL = 1.0
MIN_FREE_BYTES = 256 << 20


class EngineBuilder:
    """Implements `Builder`."""

    def __init__(self, engine: DockerEngine, engine_url: str, state_dir: Path, record: RecordBuild) -> None:
        self._engine = engine
        self._state_dir = str(state_dir)
        self._classic = ClassicBuilder(engine.client, record)
        self._buildkit = BuildKit(engine.client, engine_url, state_dir / "builds", record)

    async def pull(self, reference: str, auth: str) -> None:
        """Pull an image, even if the Engine has it."""
        await self._engine.pull(reference, auth)

    async def buildkit_problem(self) -> str:
        """Return why BuildKit cannot be used, or ""."""
        return await self._buildkit.problem()

    async def build(
        self,
        recipe: Recipe,
        bases: list[str],
        context: AsyncIterator[bytes],
        output: Output,
        kept: AsyncExitStack,
    ) -> str:
        """Build an image, and return its ID or a temporary tag."""
        found = [await self._inspect(name, base) for name, base in zip(bases, recipe.bases, strict=True)]
        ids = [image_id for image_id, _ in found]
        directories = engine_directories(await self._engine.client.request("GET", "/info"))
        if recipe.cache:
            work = self._buildkit.build(recipe, ids, context, output, kept)
        else:
            work = self._classic.build(recipe, ids, [user for _, user in found], context, output)
        building = asyncio.create_task(work)
        try:
            await watch_disks(building, [*directories.values(), self._state_dir], recipe.limits.size)
            return building.result()
        finally:
            building.cancel()  # the Engine stops a build whose client has gone
            await asyncio.gather(building, return_exceptions=True)

    async def _inspect(self, name: str, base: Base) -> tuple[str, str]:
        """Return an image's ID, by which the build gets the one that was checked, and its user."""
        found = await self._engine.client.request("GET", f"/images/{name}/json")
        config = found.get("Config") or {}
        if config.get("OnBuild"):
            raise FailedPrecondition(
                f"image {base.reference} has ONBUILD instructions, which could name any "
                "image: use one without, and put them in the Dockerfile"
            )
        return found["Id"], config.get("User") or ""


async def watch_disks(building: asyncio.Task[str], directories: Sequence[str], limit: int) -> None:
    """Wait for the build. The Engine has no quota for one, so the free space of each disk is watched."""
    before = {path: shutil.disk_usage(path).free for path in filter(os.path.isdir, directories)}
    while not (await asyncio.wait([building], timeout=DISK_INTERVAL))[0]:
        for path, was_free in before.items():
            free = shutil.disk_usage(path).free
            if was_free - free > limit:
                raise FailedPrecondition(f"it wrote more than {limit >> 20:,} MiB: raise --build-size")
            if free < MIN_FREE_BYTES:
                raise FailedPrecondition(
                    f"the disk of {path} is nearly full: free some space with 'swarmpy system prune'"
                )
