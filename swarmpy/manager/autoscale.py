"""The leader's autoscaler: samples the services that have a policy, and submits the planner's decisions."""

import asyncio
import logging

from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.manager.usage import UsageCollector
from swarmpy.model.commands import AutoscaleService
from swarmpy.model.errors import ClusterError
from swarmpy.model.labels.autoscale import Policy
from swarmpy.model.objects import Service
from swarmpy.model.specs import SECOND
from swarmpy.plan.autoscale import planner
from swarmpy.plan.lookup.autoscale_policy import policy_of
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids

logger = logging.getLogger(__name__)


class Autoscaler:
    """Runs during one term. Its history is in memory only, so a new leader first observes a whole window."""

    def __init__(self, leader: LeaderContext) -> None:
        self._leader = leader
        self._collector = UsageCollector(leader.open_stream)
        self._histories: dict[str, planner.History] = {}

    async def run(self) -> None:
        """Evaluate the autoscaled services periodically, and do nothing while there are none."""
        while True:
            if services := _autoscaled(self._leader.state):
                await self._evaluate(services)
                await asyncio.sleep(min(planner.sample_interval(policy) for _, policy in services) / SECOND)
            else:
                self._histories = {}
                with self._leader.watch(_sets_policy) as watch:
                    await watch.wait()

    async def _evaluate(self, services: list[tuple[Service, Policy]]) -> None:
        state = self._leader.state
        tasks = [task for service, _ in services for task in planner.running_tasks(state, service)]
        usage = await self._collector.collect(state, tasks)
        state = self._leader.state
        now = self._leader.now()  # sampling took time
        sampled = {service.id for service, _ in services}
        previous = self._histories
        self._histories = {}
        writes = []
        for service, policy in _autoscaled(state):
            if service.id in sampled:
                history = previous.get(service.id, planner.History())
                command, self._histories[service.id] = planner.decide(
                    now, state, service, policy, usage, history
                )
                if command:
                    writes.append((service, command))
        await asyncio.gather(*(self._apply(*write) for write in writes))

    async def _apply(self, service: Service, command: AutoscaleService) -> None:
        try:
            await self._leader.submit(command)
        except ClusterError as error:  # the next evaluation decides again
            logger.info("autoscaling decision not applied: service=%s error=%s", service.name, error.message)
            return
        if command.replicas != service.view.replicas:
            return  # the audit log has the step
        if command.reason:
            logger.info("autoscaling %s: service=%s reason=%s", command.state, service.name, command.reason)
        else:
            logger.info("autoscaling active: service=%s", service.name)


def _autoscaled(state: ClusterState) -> list[tuple[Service, Policy]]:
    return [(service, policy) for service in state.services if (policy := policy_of(service.view))]


def _sets_policy(old: ClusterState, new: ClusterState) -> bool:
    changed = map(new.services.get, changed_ids(old.services, new.services))
    return any(service is not None and policy_of(service.view) for service in changed)
