"""Drives the running canaries: samples the proxies' counters, and submits the planner's decisions."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from swarmpy.manager.store import Store
from swarmpy.manager.traffic import TrafficSampler
from swarmpy.manager.usage import OpenStream
from swarmpy.model.commands import AnyCommand, DecideCanary, Result
from swarmpy.model.errors import ClusterError
from swarmpy.model.streams.traffic import TaskTraffic, Versions
from swarmpy.plan.canary import judge, progression, status

logger = logging.getLogger(__name__)

SAMPLE_INTERVAL = 1.0
"""Seconds between samples."""


async def drive(
    store: Store,
    open_stream: OpenStream,
    submit: Callable[[AnyCommand], Awaitable[Result]],
    now: Callable[[], int],
) -> None:
    """Run until no canary is left. Requests are counted in memory, so a new leader counts from zero."""
    sampler = TrafficSampler(open_stream)
    windows: dict[tuple[str, int, int], tuple[Versions, dict[str, TaskTraffic]]] = {}
    """By step, the responses in it and the tasks' totals at its start."""
    while running := status.with_canaries(store.state):
        routed = [service for service, _ in running if service.view.routes]
        tasks = [task.id for service in routed for task in store.state.tasks_of(service.id)]
        sampled = (await sampler.sample(store.state, tasks)).services if routed else {}
        state, previous, windows, commands = store.state, windows, {}, []
        for service, canary in status.with_canaries(state):
            key = (service.id, canary.spec_version, canary.step_started_at)
            age = progression.step_age(now(), canary)
            sample = judge.after_warm_up(sampled.get(service.name, Versions()), age)
            # The first sample of a step has requests from before it.
            window, first = previous.get(key, (Versions(), sampler.tasks))
            window += sample if key in previous else Versions()
            windows[key] = window, first
            sent = progression.sent_since(state, service, canary, first, sampler.tasks)
            commands.append(progression.decide(now(), state, service, canary, window, sent))
        await asyncio.gather(*(_submit(submit, command) for command in commands if command))
        await asyncio.sleep(SAMPLE_INTERVAL)


async def _submit(submit: Callable[[AnyCommand], Awaitable[Result]], command: DecideCanary) -> None:
    try:
        await submit(command)
    except ClusterError as error:  # the next sample decides again
        logger.info("canary decision not applied: service=%s error=%s", command.service, error.message)
