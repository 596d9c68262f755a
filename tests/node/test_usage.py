"""Usage samples on whole nodes in virtual time: rates, failed and slow nodes, and untrusted replies."""

import asyncio

import pytest

from swarmpy.agent.usage import UsageStreams
from swarmpy.features.history.agent import meters
from swarmpy.manager.usage import REPLY_TIMEOUT
from swarmpy.model.streams.usage import READ, Counters, UsageReply
from swarmpy.sim.fakes.engine import SimEngine
from tests.node.usage_harness import Sampled


def test_nodes_are_read_only_on_request_and_once_per_poll(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, reads, read = Sampled(), [], SimEngine.usage
    monkeypatch.setattr(SimEngine, "usage", lambda engine, key: reads.append(key) or read(engine, key))
    monkeypatch.setattr(meters, "MAX_READS", 0)  # the history takes samples of its own

    async def scenario() -> None:
        await cluster.deploy()
        cluster.load("w1", 1.5)
        assert await cluster.sample() == ({"m1": 0, "w1": 1.5, "w2": 0}, [])
        assert len(reads) == 6
        await asyncio.sleep(5)
        cluster.load("w1", 0.5)
        await asyncio.sleep(5)
        assert (await cluster.sample())[0]["w1"] == 1.0, "the average since the last poll"
        await asyncio.sleep(120)
        assert len(reads) == 9
        cluster.load("w1", 2.0)
        assert (await cluster.sample())[0]["w1"] == 2.0, "an old reading is not used"

    cluster.run(scenario)


@pytest.mark.parametrize(
    ("fault", "said"),
    [("kill", "did not answer in time"), ("hang", "its Engine did not"), ("crash", "engine")],
)
def test_failed_node_is_named_and_does_not_hold_up_the_others(fault: str, said: str) -> None:
    cluster = Sampled()

    async def scenario() -> None:
        await cluster.deploy()
        machine = cluster.box("w2")
        getattr(machine if fault == "kill" else machine.dockerd, fault)()
        started = cluster.stage.loop.time()
        cores, [error] = await cluster.sample()
        assert cluster.stage.loop.time() - started < max(READ.timeout, REPLY_TIMEOUT)
        assert sorted(cores) == ["m1", "w1"]
        assert "w2" in error
        assert said in error

    cluster.run(scenario)


@pytest.mark.parametrize("memory", [7, -7])
def test_node_is_believed_only_about_its_own_tasks(monkeypatch: pytest.MonkeyPatch, memory: int) -> None:
    cluster, read = Sampled(), UsageStreams._read

    async def overstate(streams: UsageStreams, tasks: tuple[str, ...]) -> UsageReply:
        if tasks != (cluster.tasks["w2"].id,):
            return await read(streams, tasks)
        await asyncio.sleep(1)  # to have the last word
        now = int(cluster.stage.loop.time() * 1e9)
        counters = Counters(at=now, cpu_time=9 * now, memory_bytes=memory)
        return UsageReply(tasks={task.id: counters for task in cluster.tasks.values()})

    monkeypatch.setattr(UsageStreams, "_read", overstate)

    async def scenario() -> None:
        await cluster.deploy()
        cores, errors = await cluster.sample()
        assert cores == {"m1": 0, "w1": 0} | ({"w2": 9} if memory > 0 else {})
        assert ["malformed" in error for error in errors] == ([] if memory > 0 else [True])

    cluster.run(scenario)
