"""Stops a node's tasks before its host shuts down. The time limits are in `plan.agent.tasks.shutdown`."""

import asyncio
import logging

from swarmpy.agent.session import Session
from swarmpy.agent.tasks.worker import Worker
from swarmpy.plan.agent.tasks import shutdown

logger = logging.getLogger(__name__)

POLL_INTERVAL = 0.1
ENGINE_TIMEOUT = 10.0
"""Seconds to wait for an unavailable Engine. If it was stopped first, it does not come back."""


async def stop_tasks(worker: Worker, session: Session) -> bool:
    """Stop all tasks, and save and report their statuses. Return whether all of them have stopped."""
    worker.begin_shutdown()
    stopped = await _wait_stopped(worker, session)
    await worker.save_now()
    loop = asyncio.get_running_loop()
    give_up = loop.time() + shutdown.LEADER_TIMEOUT
    while session.connected and session.has_unacked_statuses and loop.time() < give_up:  # noqa: ASYNC110  three conditions
        await asyncio.sleep(POLL_INTERVAL)
    return stopped


async def _wait_stopped(worker: Worker, session: Session) -> bool:
    loop = asyncio.get_running_loop()
    began = leader_seen = engine_seen = loop.time()
    deadline = 0.0
    logger.info("stopping tasks for host shutdown: count=%d", len(worker.started_tasks()))
    while keys := worker.started_tasks():
        now = loop.time()
        leader_seen = now if session.connected else leader_seen
        engine_seen = now if worker.engine_available else engine_seen
        tasks = [worker.tasks[key].assigned for key in sorted(keys) if key in worker.tasks]
        deadline = max(deadline, shutdown.deadline(tasks))
        if now - began > deadline or now - engine_seen > ENGINE_TIMEOUT:
            logger.error(
                "cannot stop tasks for host shutdown: count=%d engine_available=%s",
                len(keys),
                worker.engine_available,
            )
            return False
        for key in shutdown.overdue(now - began, now - leader_seen, tasks):
            logger.warning("stopping task without the leader: task=%s", worker.tasks[key].assigned.name)
            worker.stop_task(key)
        await asyncio.sleep(POLL_INTERVAL)
    logger.info("all tasks stopped for host shutdown: seconds=%.1f", loop.time() - began)
    return True
