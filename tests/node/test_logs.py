"""Following service logs end to end, on whole nodes in virtual time."""

import asyncio
from collections import Counter

from swarmpy.api.resources.events import EventHub
from swarmpy.api.resources.logs import LogReader
from swarmpy.ports import LogQuery
from swarmpy.sim.fakes.containers import Behaviour
from tests.node.cluster_harness import NAME, ClusterHarness

LOGGING_BEHAVIOUR = Behaviour(
    output=tuple((float(second), "stdout", f"line {second}") for second in range(60))
)


class Follower:
    """A client that follows the service's logs from its creation."""

    def __init__(self, context: ClusterHarness) -> None:
        self.context = context
        self.lines: Counter[tuple[str, str]] = Counter()
        """How often each line of each task was received."""
        self.problems: list[str] = []

    async def follow(self) -> None:
        control = self.context.control("m1")
        reader = LogReader(control, LogQuery(follow=True), await control.read_state(), lambda _: [NAME])
        async with reader:
            reader.begin(())
            while (frames := await reader.next()) is not None:
                self.problems += [frame.problem for frame in frames if frame.problem]
                self.lines.update(
                    (frame.task_id, frame.data.decode().strip()) for frame in frames if not frame.problem
                )

    def tasks(self) -> int:
        return len({task for task, _ in self.lines})


def test_follow_receives_logs_of_all_tasks() -> None:
    """This includes tasks whose containers had not started yet, and nodes that were temporarily
    unreachable.
    """
    context = ClusterHarness(managers=1, workers=1)
    for name in ("m1", "w1"):
        context.box(name).dockerd.behaviours["web:1"] = LOGGING_BEHAVIOUR
    follower = Follower(context)

    async def scenario() -> None:
        await context.serve(0)
        following = context.stage.loop.spawn(context.box("m1").process, follower.follow())
        await context.serve(2, "2")
        await context.until(lambda: follower.tasks() == 2)
        await context.serve(4, "3")
        await context.until(lambda: follower.tasks() == 4)
        context.box("w1").kill()
        await asyncio.sleep(3)
        context.box("w1").start()
        await context.until(
            lambda: all(follower.lines[task, "line 20"] for task, _ in list(follower.lines)), 60
        )
        assert set(follower.lines.values()) == {1}, "no duplicate lines"
        for task in {one for one, _ in follower.lines}:
            heard = [line for one, line in follower.lines if one == task]
            assert heard == [f"line {number}" for number in range(len(heard))], "no missing lines"
        assert len(follower.problems) <= 3
        assert all("is not available" in problem for problem in follower.problems)
        following.cancel()
        await asyncio.gather(following, return_exceptions=True)

    context.run(scenario)


def test_follow_survives_engine_restart_and_ends_on_disconnect() -> None:
    """An Engine restart ends all log streams, although the containers keep running."""
    context = ClusterHarness(managers=1)
    context.box("m1").dockerd.behaviours["web:1"] = LOGGING_BEHAVIOUR
    follower = Follower(context)

    async def scenario() -> None:
        await context.serve(1)
        following = context.stage.loop.spawn(context.box("m1").process, follower.follow())
        await context.until(lambda: follower.tasks() == 1)
        await asyncio.sleep(5)
        context.box("m1").dockerd.crash()
        await asyncio.sleep(7)
        context.box("m1").dockerd.restart()
        task = next(iter(follower.lines))[0]
        await context.until(lambda: follower.lines[task, "line 25"])
        assert follower.lines == Counter({(task, f"line {number}"): 1 for number in range(26)})
        assert not follower.problems
        following.cancel()
        await asyncio.gather(following, return_exceptions=True)

    context.run(scenario)


def test_restarted_manager_emits_no_events_for_replayed_log() -> None:
    """Entries replayed at startup must not be announced as new services."""
    context, hub = ClusterHarness(managers=3), EventHub()

    async def listen() -> None:
        hub.watch(context.control("m3"))
        await asyncio.sleep(20)
        await hub.close()

    async def scenario() -> None:
        await context.until(lambda: not context.box("m3").is_leader())
        await context.serve(2)
        context.box("m3").kill()
        await asyncio.sleep(1)
        context.box("m3").start()
        while "node" not in (state := context.box("m3").program_state) or state["node"].control is None:
            await asyncio.sleep(0.001)  # the log is being replayed
        listening = context.stage.loop.spawn(context.box("m3").process, listen())
        await asyncio.sleep(10)
        await context.serve(3, "2")
        await listening
        assert [item["Action"] for item in hub.history if item["Type"] == "service"][:1] == ["update"]

    context.run(scenario)
