"""Takes a sample of the node every tick, and streams the samples to the leader."""

import asyncio
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any

import msgspec

from swarmpy.agent.parts import AgentContext, AgentPart
from swarmpy.features.history.agent.meters import ServiceMeter, host_use, memory_limit
from swarmpy.features.history.agent.records import RecordServer
from swarmpy.features.history.port.records import RecordStore
from swarmpy.features.history.port.usage import KernelUsage
from swarmpy.model import decoding
from swarmpy.model.calls import Empty
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.records import (
    BACKLOG,
    MAX_KILLS,
    SAMPLES,
    TICK,
    MemoryKill,
    Sample,
    Subscription,
    Use,
)
from swarmpy.model.streams.traffic import Counts, Versions
from swarmpy.ports import Channel, EngineEvent
from swarmpy.ports.metrics import NodeMetrics, ServiceMetrics
from swarmpy.streams.calls import Handler, handle

EXIT_DELAY = 3 * SECOND
"""A task that still runs this long after an OOM kill has survived it: only a child process was killed."""
NATIVE_RUNTIMES = ("runc", "crun", "nvidia")
"""The runtimes whose usage the host's cgroups show.

Other runtimes, such as gVisor and Kata, may run a kernel of their own, whose figures only the Engine has.
"""


class Sampler(AgentPart):
    """Samples the node's usage while a leader wants the samples.

    Sampling starts with a leader's first request, and stops once no leader has listened for the time
    `BACKLOG`.
    """

    def __init__(self, agent: AgentContext, store: RecordStore, kernel: KernelUsage | None) -> None:
        self._kernel = kernel
        self._agent = agent
        self._server = RecordServer(store, agent.clock)
        self._meter = ServiceMeter(agent)
        self._cores = 1
        self._offset = 0
        """The leader's clock minus this node's monotonic one, so that a wrong wall clock does no harm."""
        self._wanted = asyncio.Event()
        self._wanted_at = 0
        self._sampled = asyncio.Event()
        self._backlog: deque[tuple[int, bytes]] = deque(maxlen=BACKLOG // TICK)
        self._totals: Mapping[str, Versions] = {}
        self._latest: dict[str, Use] = {}
        self._kills: list[MemoryKill] = []
        self._kill_counts: Counter[str] = Counter()

    def handlers(self) -> Iterable[Handler]:
        """Return the handlers for this node's samples and, for when it is a manager, its records."""
        return [handle(SAMPLES, self._serve), *self._server.handlers()]

    def loops(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        """Return the loops. Volumes have their own, since measuring one can take minutes."""
        return {
            "samples": self._run,
            "volume-sizes": self._measure_volumes,
            "record-expiry": self._server.expire,
        }

    def on_engine_info(self, info: Mapping[str, Any]) -> None:
        """Note the number of cores, and whether the host's cgroups account for the tasks."""
        self._cores = int(info.get("NCPU") or 1)
        self._meter.kernel = self._kernel if info.get("DefaultRuntime") in NATIVE_RUNTIMES else None

    def on_engine_event(self, event: EngineEvent, /) -> None:
        """Record an OOM kill.

        If the victim was a child process, this event is the only reliable sign that the Engine gives.
        """
        local = self._agent.state.tasks.get(event.task_id)
        if event.action != "oom" or local is None or not self._wanted.is_set():
            return
        task = local.assigned
        now = self._now()
        # With cgroup v1, each allocation that fails while the victim is dying causes another event.
        if any(kill.task == task.id and now - kill.at < SECOND for kill in self._kills):
            return
        self._kill_counts[task.service_id] += 1
        if len(self._kills) < MAX_KILLS:
            self._kills.append(MemoryKill(now, task.service_id, task.id, memory_limit(task)))

    def measure(self, metrics: NodeMetrics) -> NodeMetrics:
        """Add the last sample of each service that has tasks here."""
        if not self._wanted.is_set():
            return metrics
        services: dict[str, ServiceMetrics] = {}
        for local in self._agent.state.tasks.values():
            task = local.assigned
            use = self._latest.get(task.service_id)
            is_one_off = task.service_id == task.id
            if not is_one_off and (use or task.service_name not in services):
                stack = task.service_labels.get(NAMESPACE_LABEL, "")
                kills = self._kill_counts[task.service_id]
                services[task.service_name] = ServiceMetrics(task.service_name, stack, use, kills)
        return replace(metrics, services=tuple(services.values()))

    async def wipe(self) -> None:
        """Delete the records."""
        await self._server.wipe()

    def _now(self) -> int:
        return self._offset + int(self._agent.clock.monotonic() * SECOND)

    async def _serve(self, channel: Channel, _request: Empty) -> None:
        request = decoding.convert(await channel.recv(), Subscription)
        self._offset += request.now - self._now()
        while self._backlog and self._backlog[-1][0] > request.now:  # the leader's clock was set back
            self._backlog.pop()
        self._wanted.set()
        after = request.after
        while True:  # until the leader closes the stream
            self._wanted_at = self._now()
            sampled = self._sampled
            for at, data in list(self._backlog):
                if at > after:
                    await channel.send(decoding.from_msgpack(data, dict))
                    after = at
            await sampled.wait()

    async def _run(self) -> None:
        while True:
            await self._wanted.wait()
            if not self._totals:
                await self._count_requests()
            # Rounding keeps an early timer, or a small correction of the clock, from repeating a tick.
            start = (self._now() + SECOND) // TICK * TICK
            await asyncio.sleep((start + TICK - self._now()) / SECOND)
            requests = await self._count_requests()
            self._latest = await self._meter.measure()
            host = host_use(self._agent.metrics().usage, self._cores)
            sample = Sample(start, host, self._latest, requests, self._take_kills())
            self._backlog.append((start, msgspec.msgpack.encode(sample)))
            self._sampled.set()
            self._sampled = asyncio.Event()
            if self._now() - self._wanted_at > BACKLOG:
                self._wanted.clear()
                self._totals = {}

    async def _count_requests(self) -> dict[str, Counts]:
        """Return each service's request counts since the last call.

        A service's first reading only sets the baseline, because the proxy's totals may include requests from
        before this daemon started.
        """
        totals = await self._agent.request_totals()
        earlier = self._totals
        self._totals = dict(totals)
        added = {name: one.since(earlier.get(name, one)).as_experienced() for name, one in totals.items()}
        return {name: counts for name, counts in added.items() if counts != Counts()}

    def _take_kills(self) -> tuple[MemoryKill, ...]:
        """Return the kills whose outcome is known by now, and forget the services that have left."""
        present = {local.assigned.service_id for local in self._agent.state.tasks.values()}
        self._kill_counts = Counter(
            {key: count for key, count in self._kill_counts.items() if key in present}
        )
        running = {task.id for task, _ in self._meter.running()}
        settled = [kill for kill in self._kills if abs(self._now() - kill.at) >= EXIT_DELAY]
        self._kills = [kill for kill in self._kills if kill not in settled]
        return tuple(msgspec.structs.replace(kill, survived=kill.task in running) for kill in settled)

    async def _measure_volumes(self) -> None:
        while True:
            await self._sampled.wait()
            await self._meter.measure_next_volume()
