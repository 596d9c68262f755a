"""Usage collector: reads task counters from the nodes on request, and turns CPU time into a rate."""

import asyncio
from collections.abc import Iterable

from swarmpy.model.objects import Node, Task
from swarmpy.model.specs.base import SECOND
from swarmpy.model.streams.usage import READ, Counters, Sample, Usage, UsageReply, UsageRequest
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import Exchange, OpenStream, open_call
from swarmpy.streams.fan_out import ask_nodes

REPLY_TIMEOUT = 4.0
"""Seconds for each reply. The agent gives its Engine less, so that it can name the cause."""
MIN_PERIOD = 0.5
"""The fewest seconds over which a CPU rate is measured. CPU limits throttle in periods of 0.1 s."""
MAX_PERIOD = 30.0


class UsageCollector:
    """Samples tasks. A CPU rate covers the time since this collector last read the task.

    A task without a recent reading is read twice, so a caller that polls costs one reading per poll.
    """

    def __init__(self, open_stream: OpenStream) -> None:
        self._open_stream = open_stream
        self._previous: dict[str, tuple[float, Counters]] = {}
        """The last counters by task ID, with the event loop's time of their arrival."""

    async def collect(self, state: ClusterState, tasks: Iterable[Task]) -> Usage:
        """Ask the nodes of `tasks` concurrently, and return what arrives in time."""
        oldest = asyncio.get_running_loop().time() - MAX_PERIOD
        self._previous = {key: entry for key, entry in self._previous.items() if entry[0] > oldest}
        samples: dict[str, Sample] = {}
        missing = await ask_nodes(state, tasks, lambda node, ids: self._sample_node(node, ids, samples))
        return Usage(samples, missing)

    async def _sample_node(self, node: Node, tasks: tuple[str, ...], samples: dict[str, Sample]) -> str:
        """Add the samples of one node's tasks, and return the problem that it reports, if any."""
        before = {task: self._previous[task][1] for task in tasks if task in self._previous}
        async with open_call(self._open_stream, node, READ, UsageRequest(tasks=tasks)) as stream:
            stream.extend(REPLY_TIMEOUT)
            first, problem = await self._receive(stream, tasks)
            samples.update(_samples(before, first))
            if again := tuple(task for task in first if task not in samples):
                stream.extend(MIN_PERIOD + REPLY_TIMEOUT)
                await asyncio.sleep(MIN_PERIOD * 1.1)  # the node's clock may run slower
                await stream.send(READ.encode_request(UsageRequest(tasks=again)))
                second, later_problem = await self._receive(stream, again)
                samples.update(_samples(first, second))
                problem = problem or later_problem
        return problem and f"node {node.hostname}: {problem}"

    async def _receive(
        self, stream: Exchange[UsageReply], tasks: tuple[str, ...]
    ) -> tuple[dict[str, Counters], str]:
        """Return a reply's counters and problem. A node is believed only about the tasks it was asked for."""
        reply = await stream.reply()
        counters = {task: reply.tasks[task] for task in tasks if task in reply.tasks}
        now = asyncio.get_running_loop().time()
        self._previous.update({task: (now, item) for task, item in counters.items()})
        return counters, reply.problem


def _samples(before: dict[str, Counters], after: dict[str, Counters]) -> dict[str, Sample]:
    """Return a sample for each task whose two readings are far enough apart, and in order."""
    return {
        task: Sample(new, (new.cpu_time - old.cpu_time) / (new.at - old.at))
        for task, new in after.items()
        if (old := before.get(task))
        and new.at - old.at >= MIN_PERIOD * SECOND
        and new.cpu_time >= old.cpu_time
    }
