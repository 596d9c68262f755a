"""Drives the running canaries: samples the proxies' counters, and submits the planner's decisions."""

import asyncio
import logging

from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.manager.traffic import TrafficSampler
from swarmpy.model.commands import DecideCanary
from swarmpy.model.errors import ClusterError
from swarmpy.model.streams.traffic import TaskTraffic, Versions
from swarmpy.plan.canary import judge, progression, status
from swarmpy.streams.fan_out import poll_interval

logger = logging.getLogger(__name__)

SAMPLE_INTERVAL = 1.0
"""Minimum seconds between samples."""


async def drive(leader: LeaderContext) -> None:
    """Run until no canary is left. Requests are counted in memory, so a new leader counts from zero."""
    sampler = TrafficSampler(leader.open_stream)
    windows: dict[tuple[str, int, int], tuple[Versions, dict[str, TaskTraffic]]] = {}
    """By step, the responses in it and the tasks' totals at its start."""
    while running := status.with_canaries(leader.state):
        routed = [service for service, _ in running if service.view.routes]
        tasks = [task.id for service in routed for task in leader.state.tasks_of(service.id)]
        sampled = (await sampler.sample(leader.state, tasks)).services if routed else {}
        state = leader.state
        previous = windows
        windows = {}
        commands = []
        for service, canary in status.with_canaries(state):
            key = (service.id, canary.spec_version, canary.step_started_at)
            age = progression.step_age(leader.now(), canary)
            sample = judge.after_warm_up(sampled.get(service.name, Versions()), age)
            # The first sample of a step has requests from before it.
            window, first = previous.get(key, (Versions(), sampler.tasks))
            window += sample if key in previous else Versions()
            windows[key] = window, first
            sent = progression.sent_since(state, service, canary, first, sampler.tasks)
            commands.append(progression.decide(leader.now(), state, service, canary, window, sent))
        await asyncio.gather(*(_submit(leader, command) for command in commands if command))
        await asyncio.sleep(poll_interval(state, SAMPLE_INTERVAL))


async def _submit(leader: LeaderContext, command: DecideCanary) -> None:
    try:
        await leader.submit(command)
    except ClusterError as error:  # the next sample decides again
        logger.info("canary decision not applied: service=%s error=%s", command.service, error.message)
