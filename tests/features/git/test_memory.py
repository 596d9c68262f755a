"""Where, when and with which limit an image is built, on nodes whose available memory is scripted."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from swarmpy.features.git.leader import images
from swarmpy.features.git.leader.building import ImageBuilds
from swarmpy.features.git.leader.memory import BuildMemory
from swarmpy.features.git.plan import builds, deployment, memory
from swarmpy.features.git.port import out_of_memory
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.objects import BuildLimits
from swarmpy.model.streams.disks import USAGE, NodeUsage
from swarmpy.sim.runtime.loop import SimLoop
from swarmpy.state.changes import Put
from tests.features.git.plan_harness import IMAGE, Harness, with_engine

EVENT_LOOP = SimLoop
TOTAL = 4000 << 20
BUILD_SECONDS = 600
NEEDS_BUILDKIT = "COPY --chmod=755 a /"


class Workers(Harness):
    """The leader's view of w1 and w2. Sizes are in MiB, and a node without a `spare` does not answer."""

    def __init__(self):
        super().__init__()
        self.put(with_engine("w1", "28.5.2"), with_engine("w2", "28.5.2"))
        self.spare = {}
        self.needed = 20
        self.without_buildx = ""
        self.tries = []
        self.promised = Counter[str]()

    @asynccontextmanager
    async def open_stream(self, node, kind, _request):
        async def recv():
            if kind != USAGE.kind:
                return {"problem": "has no buildx" if node.hostname == self.without_buildx else ""}
            if node.hostname not in self.spare:
                await asyncio.Event().wait()
            used = (
                TOTAL
                - memory.reserve(NodeUsage(memory_total_bytes=TOTAL))
                - (self.spare[node.hostname] << 20)
            )
            return {"memory_total_bytes": TOTAL, "memory_used_bytes": used}

        yield SimpleNamespace(recv=recv)

    async def build(self, _leader, _store, node, recipe, *_streams):
        self.tries.append((node.hostname, recipe.limits.memory >> 20))
        if recipe.limits.memory < self.needed << 20:
            raise out_of_memory(recipe.limits)
        await asyncio.sleep(BUILD_SECONDS)
        return IMAGE

    async def push(self: Any, step="COPY a /", **limits):
        section = builds.Section(
            names=("shop-web",), where="", files=("a",), dockerfile=f"FROM scratch\n{step}"
        )
        rest: Any = SimpleNamespace(
            hold=nullcontext,
            digests=set,
            say=print,
            write=print,
            context=str,
            project=SimpleNamespace(sections=[section]),
        )
        await ImageBuilds(
            leader=self,
            node_id="m1",
            store=rest,
            registries=rest,
            user=deployment.deployer(self.state, self.state.follows["shop"]),
            logins={},
            limits=BuildLimits(**limits),
            memory=BuildMemory(self, "shop", self.promised),
            log=rest,
        ).run(rest, AsyncExitStack())
        return self.tries[-1]


@pytest.fixture
def workers(monkeypatch):
    found = Workers()
    monkeypatch.setattr(images, "build", found.build)
    yield found
    assert not found.promised.total()


async def test_a_stack_keeps_its_builder_unless_another_has_much_more(workers):
    workers.spare = {"w1": 3000, "w2": 3000}
    usual, limit = await workers.push()
    assert limit == 2048
    workers.spare[usual] = 1800
    assert await workers.push() == (usual, 1800)
    workers.spare[usual] = 900
    assert (await workers.push())[0] != usual
    assert await workers.push(memory=32 << 20) == (usual, 32)


@pytest.mark.parametrize(("at_first", "failed"), [(0, []), (300, [("w1", 300)])])
async def test_a_commit_outlasts_a_passing_shortage(workers, at_first, failed):
    workers.spare = {"w1": at_first, "w2": 0}
    workers.needed = 500
    asyncio.get_running_loop().call_later(memory.MAX_WAIT - 10, workers.spare.update, {"w2": 700})
    await workers.push()
    assert workers.tries == [*failed, ("w2", 700)]


@pytest.mark.parametrize(
    ("spare", "limits", "seconds", "message"),
    [
        (10, {}, memory.MAX_WAIT, "at least 64 MiB .*w1 10 MiB, w2 0 MiB.*'swarmpy stack follow shop'"),
        (300, {}, memory.MAX_WAIT, "more than 300 MiB .*add a worker"),
        (3000, {}, 0, "more than 2,048 MiB of memory: raise --build-memory"),
        (3000, {"memory": 8 << 30}, 0, "more than 3,000 MiB .*add a worker"),
        (10, {"timeout": 22 * 10**9}, 22, "still waiting for memory"),
    ],
)
async def test_a_build_that_cannot_fit_says_so(workers, spare, limits, seconds, message):
    workers.spare = {"w1": spare, "w2": 0}
    workers.needed = 5000
    clock = asyncio.get_running_loop().time
    began = clock()
    with pytest.raises(FailedPrecondition, match=message):
        await workers.push(**limits)
    assert clock() - began == pytest.approx(seconds, abs=1)
    assert len(workers.tries) <= 1


async def test_two_builds_are_not_given_the_same_memory(workers):
    workers.spare = {"w1": 1000, "w2": 0}
    both = asyncio.gather(workers.push(), workers.push())
    await asyncio.sleep(BUILD_SECONDS - 1)
    assert workers.tries == [("w1", 1000)]
    assert list(await both) == [("w1", 1000), ("w1", 1000)]


async def test_only_a_dockerfile_that_needs_buildkit_waits_for_its_node(workers):
    workers.spare = {"w1": 1000, "w2": 0}
    workers.without_buildx = "w1"
    assert await workers.push() == ("w1", 1000)
    with pytest.raises(FailedPrecondition, match=r"\(w2 0 MiB\)"):
        await workers.push(NEEDS_BUILDKIT)


@pytest.mark.parametrize("step", ["COPY a /", NEEDS_BUILDKIT])
async def test_a_node_with_a_problem_or_without_an_answer_does_not_build(workers, step):
    workers.spare = {"w1": 3000, "w2": 200}
    [sick] = [node for node in workers.state.nodes if node.hostname == "w1"]
    workers.put(Put(replace(sick, description=replace(sick.description, problem="the Engine hangs"))))
    assert await workers.push(step) == ("w2", 200)
    del workers.spare["w2"]
    with pytest.raises(Unavailable, match="w2 did not answer"):
        await workers.push(step)
