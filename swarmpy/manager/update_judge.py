"""Drives the judges of routed services' updates: samples the proxies' counters, and submits the verdicts."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from swarmpy.manager.releases import IDLE_TIMEOUT
from swarmpy.manager.store import Store
from swarmpy.manager.traffic import TrafficSampler
from swarmpy.manager.usage import OpenStream
from swarmpy.model.commands import AnyCommand, JudgeUpdate, Result
from swarmpy.model.errors import ClusterError
from swarmpy.model.specs import SECOND
from swarmpy.plan.traffic.updates import UpdateJudge, due, is_updating

logger = logging.getLogger(__name__)

INTERVAL, INTERVAL_AFTERWARDS = SECOND, 5 * SECOND
"""The time between samples during an update, and after it."""

Submit = Callable[[AnyCommand], Awaitable[Result]]


async def judge_updates(
    store: Store, open_stream: OpenStream, submit: Submit, now: Callable[[], int]
) -> None:
    """Run until cancelled."""
    while True:
        while not any(due(now(), state := store.state)):
            await store.wait_changed(state.version, timeout=IDLE_TIMEOUT)
        await _judge_while_due(store, TrafficSampler(open_stream), submit, now)


async def _judge_while_due(
    store: Store, sampler: TrafficSampler, submit: Submit, now: Callable[[], int]
) -> None:
    judges: dict[tuple[str, int, int], UpdateJudge] = {}
    sampled_at = 0
    while services := [service for service, _ in due(now(), store.state)]:
        if any(map(is_updating, services)) or now() >= sampled_at + INTERVAL_AFTERWARDS:
            sampled_at = now()
            tasks = [task.id for service in services for task in store.state.tasks_of(service.id)]
            missing = (await sampler.sample(store.state, tasks)).missing
            state, previous, judges, commands = store.state, judges, {}, []
            for service, check in due(now(), state):
                if all(service.id != sampled.id for sampled in services):
                    continue
                key = (service.id, check.spec_version, check.started_at)
                judge = judges[key] = previous.get(key) or UpdateJudge(now(), service, check)
                commands.append(judge.look(now(), state, service, check, sampler.tasks, complete=not missing))
            await asyncio.gather(*(_submit(submit, command) for command in commands if command))
        ends = (judge.ends_at - now() for judge in judges.values() if judge.ends_at)
        await asyncio.sleep(min([INTERVAL, *(wait for wait in ends if wait > 0)]) / SECOND)


async def _submit(submit: Submit, command: JudgeUpdate) -> None:
    try:
        await submit(command)
    except ClusterError as error:  # the next sample decides again
        logger.info("verdict on update not applied: service=%s error=%s", command.service, error.message)
