"""Drives the judges of routed services' updates: samples the proxies' counters, and submits the verdicts."""

import asyncio
import logging

from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.manager.traffic import TrafficSampler
from swarmpy.model.commands import JudgeUpdate
from swarmpy.model.errors import ClusterError
from swarmpy.model.specs import SECOND
from swarmpy.plan.traffic.updates import UpdateJudge, due, is_updating
from swarmpy.streams.fan_out import poll_interval

logger = logging.getLogger(__name__)

INTERVAL = SECOND
"""The time between samples during an update. In a large cluster, both are longer."""
INTERVAL_AFTERWARDS = 5 * SECOND


async def judge_updates(leader: LeaderContext) -> None:
    """Run until cancelled."""
    while True:
        await leader.wait_until(lambda state: any(due(leader.now(), state)))
        await _judge_while_due(leader, TrafficSampler(leader.open_stream, by_service=False))


async def _judge_while_due(leader: LeaderContext, sampler: TrafficSampler) -> None:
    judges: dict[tuple[str, int, int], UpdateJudge] = {}
    sampled_at = 0
    while services := [service for service, _ in due(leader.now(), leader.state)]:
        updating = {(service.id, service.spec_version) for service in services if is_updating(service)}
        interval = poll_interval(leader.state) * (INTERVAL if updating else INTERVAL_AFTERWARDS)
        is_urgent = not updating <= {key[:2] for key in judges} or any(
            sampled_at < (judge.ends_at or 0) <= leader.now() for judge in judges.values()
        )
        if is_urgent or leader.now() >= sampled_at + interval - INTERVAL / 10:
            tasks = [task.id for service in services for task in leader.state.tasks_of(service.id)]
            missing = (await sampler.sample(leader.state, tasks)).missing
            sampled_at = leader.now()
            state = leader.state
            previous = judges
            judges = {}
            commands = []
            for service, check in due(leader.now(), state):
                if all(service.id != sampled.id for sampled in services):
                    continue
                key = (service.id, check.spec_version, check.started_at)
                judge = judges[key] = previous.get(key) or UpdateJudge(leader.now(), service, check)
                commands.append(
                    judge.look(leader.now(), state, service, check, sampler.tasks, complete=not missing)
                )
            await asyncio.gather(*(_submit(leader, command) for command in commands if command))
        ends = (judge.ends_at - leader.now() for judge in judges.values() if judge.ends_at)
        await asyncio.sleep(min([INTERVAL, *(wait for wait in ends if wait > 0)]) / SECOND)


async def _submit(leader: LeaderContext, command: JudgeUpdate) -> None:
    try:
        await leader.submit(command)
    except ClusterError as error:  # the next sample decides again
        logger.info("verdict on update not applied: service=%s error=%s", command.service, error.message)
