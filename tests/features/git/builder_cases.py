"""Builds on a real Engine that has the lab's image `web:1`, from a `build` section to the image's files.

test_builder.py runs the cases on each Engine. `python -m tests.features.git.builder_cases` runs those that depend
on cgroups on the machine's own, as tests/qemu does under systemd. It needs only swarmpy's own dependencies.
"""

import asyncio
import io
import json
import re
import subprocess
import tarfile
import tempfile
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from swarmpy.adapters.docker import DockerEngine
from swarmpy.features.disks.adapter.storage import DockerStorage
from swarmpy.features.disks.agent.monitor import wait_for_release
from swarmpy.features.git.adapter import cgroup
from swarmpy.features.git.adapter.builder import EngineBuilder
from swarmpy.features.git.adapter.buildkit import TEMPORARY
from swarmpy.features.git.plan import builds, dockerfile
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import BuildLimits, User
from swarmpy.model.streams.builds import Base

LIMITS = BuildLimits(memory=64 << 20, nano_cpus=10**9 // 2)


class Workshop:
    """A node's builder, and the output of its last build."""

    def __init__(self, url, directory, *, classic):
        self.engine = DockerEngine(url)
        self.directory = directory
        self.builder = EngineBuilder(self.engine, url, directory, self._record)
        self.classic = classic
        self.log = ""
        self.recorded = {}

    def recipe(self, text, stack="shop", limits=LIMITS, **settings):
        section = builds.Section(names=("web",), where="", dockerfile=text, offline=True, **settings)
        parsed = dockerfile.rewrite(text, stack, section.arguments, section.target)
        user = User(id=self.directory.name, name="git", role="deployer", stacks=(stack,))
        job = builds.Job(0, section, user, "amd64", parsed)
        plain = builds.plain_recipe(job, tuple(Base(reference=name) for name in parsed.bases), limits)
        return builds.for_classic(job, plain) if self.classic else builds.for_buildkit(job, plain)

    async def build(self, recipe, files=None):
        """Return the text of each file below /out in the image."""
        self.log = ""
        bases = [base.reference for base in recipe.bases]
        client = self.engine.client
        async with AsyncExitStack() as kept:
            image = await self.builder.build(recipe, bases, _context(files or {}), self._write, kept)
            created = await client.request("POST", "/containers/create", body={"Image": image})
            kept.push_async_callback(client.request, "DELETE", f"/containers/{created['Id']}")
            async with client.stream("GET", f"/containers/{created['Id']}/archive?path=/out") as reply:
                data = await reply.read()
        with tarfile.open(fileobj=io.BytesIO(data)) as tar:
            return {
                one.name.removeprefix("out/"): tar.extractfile(one).read().decode()
                for one in tar
                if one.isreg()
            }

    async def failure(self, recipe):
        try:
            await self.build(recipe)
        except FailedPrecondition as error:
            print(error.message)
            return error.message
        raise AssertionError("the build succeeded")

    async def leftovers(self):
        query = {"filters": json.dumps({"reference": [TEMPORARY]})}
        return [
            *await self.engine.client.request("GET", "/images/json", query=query),
            *self.directory.glob("builds/*"),
        ]

    async def _write(self, text):
        print(text, end="", flush=True)
        self.log += text

    async def _record(self, _seconds, _tags, _steps):
        await wait_for_release(DockerStorage(self.engine.client))
        self.recorded = await self.cache()

    async def cache(self):
        records = await DockerStorage(self.engine.client).build_cache()
        return {record.id: (record.in_use, record.used_at) for record in records}


@asynccontextmanager
async def workshop(url, *, classic=False):
    with tempfile.TemporaryDirectory() as place:
        found = Workshop(url, Path(place), classic=classic)
        try:
            yield found
            assert not await found.leftovers()
        finally:
            await found.engine.client.close()


async def _context(files):
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, text in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(text)
            tar.addfile(member, io.BytesIO(text.encode()))
    yield archive.getvalue()


def _cgroup_files(recipe, pattern):
    below = f"{cgroup.PARENT}/{recipe.cache}/{pattern}"
    return [*cgroup.ROOT.glob(below), *cgroup.ROOT.glob(f"*/{below}")]


def _read(recipe, *names):
    return "".join(path.read_text() for name in names for path in _cgroup_files(recipe, name))


async def memory_is_limited(shop):
    hungry = "FROM web:1\nRUN busybox dd if=/dev/zero of=/dev/null bs=200M count=1 || exit 1"
    assert "more than 64 MiB of memory: raise --build-memory" in await shop.failure(shop.recipe(hungry))
    assert "exit 3" in await shop.failure(shop.recipe("FROM web:1\nRUN exit 3"))


async def steps_are_killed_first(shop):
    wait = "until busybox grep -x 1000 /proc/self/oom_score_adj; do sleep 0.1; done"
    text = f"FROM web:1\nRUN mkdir /out; busybox timeout 60 sh -c '{wait}' >/out/score"
    assert await shop.build(shop.recipe(text)) == {"score": "1000\n"}


async def processes_are_limited(shop):
    usual = cgroup.MAX_PROCESSES
    cgroup.MAX_PROCESSES = 40
    try:
        many = "FROM web:1\nRUN for i in $(busybox seq 60); do sleep 100 & done"
        assert "processes and threads" in await shop.failure(shop.recipe(many))
    finally:
        cgroup.MAX_PROCESSES = usual


async def cpu_is_limited_until_the_build_is_cancelled(shop, disturb=lambda: None):
    recipe = shop.recipe(
        "FROM web:1\nRUN echo $((6 * 7))-busy; busybox timeout 200 sh -c 'while :; do :; done'",
        limits=BuildLimits(memory=64 << 20, nano_cpus=10**9 // 10),
    )
    building = asyncio.create_task(shop.build(recipe))
    try:
        while "42-busy" not in shop.log or not re.search("nr_throttled [1-9]", _read(recipe, "cpu.stat")):
            assert not (await asyncio.wait([building], timeout=0.2))[0], building
        disturb()
        assert _read(recipe, "cpu.max", "cpu.cfs_quota_us").split()[0] == "10000"
        assert _read(recipe, "memory.max", "memory.limit_in_bytes") == f"{64 << 20}\n"
        assert _read(recipe, "memory.swap.max") in ("", "0\n")
        assert _read(recipe, "pids.max") == f"{cgroup.MAX_PROCESSES}\n"
        assert int(_read(recipe, "pids.current")) > 0
    finally:
        building.cancel()
        await asyncio.wait([building])
    assert not _cgroup_files(recipe, "*")  # only a cgroup without processes can be removed


def _reload_systemd():
    for command in ("daemon-reload", "daemon-reexec"):
        subprocess.run(["systemctl", command], check=True)


async def main():
    async with workshop("unix:///var/run/docker.sock") as shop:
        info = await shop.engine.client.request("GET", "/info")
        assert (info["CgroupDriver"], info["CgroupVersion"]) == ("systemd", "2")
        problem = await shop.builder.buildkit_problem()
        assert not problem, problem
        await memory_is_limited(shop)
        await steps_are_killed_first(shop)
        await cpu_is_limited_until_the_build_is_cancelled(shop, _reload_systemd)
        await processes_are_limited(shop)
        assert await shop.build(shop.recipe("FROM web:1\nRUN <<EOF\necho a >/out\nEOF")) == {"out": "a\n"}


if __name__ == "__main__":
    asyncio.run(main())
