"""One-off commands on a database, in a simulated cluster whose leaders, daemons and machines fail."""

import asyncio
import json
from collections import Counter
from contextlib import suppress
from functools import partial

import pytest

from swarmpy.features.oneoff.agent import Attachments
from swarmpy.features.oneoff.plan import cleanup
from swarmpy.model.commands import AdvanceOneOff, CreateOneOff, CreateService, RestartService
from swarmpy.model.errors import ClusterError
from swarmpy.model.labels import ONE_OFF_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.streams.oneoff import ATTACH, CONTROL, AttachParams, ControlParams
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.sim.checkers.volumes import VolumeChecker
from swarmpy.sim.scenarios.leader_faults import LeaderFaultScenario
from swarmpy.streams.calls import call_node, open_call
from tests.sim.scenarios.database import DB
from tests.sim.selection import sweep

FAULTS = ("leader", "daemon", "power", "blackout", "lost-start", "none")


class Scenario(LeaderFaultScenario):
    """Each round runs a command with --hold, restarts the service meanwhile, and injects one fault."""

    NAME = "one-off"
    ROUNDS = len(FAULTS)

    def __init__(self, seed, rounds=FAULTS):
        super().__init__(seed, managers=3, workers=1)
        self.rounds = rounds
        self.starts = Counter()
        self.checker = VolumeChecker(self.sim)
        self.worker = self.sim.machines["w1"]
        self.worker.dockerd.on_start = self._on_start

    def _on_start(self, container):
        self.checker.on_container_start(self.worker, container)
        if ONE_OFF_LABEL not in container.labels:
            return
        key = container.labels[TASK_LABEL]
        self.starts[key] += 1
        if self.starts[key] > 1:
            self.sim.report_violation("runs-once", f"{key} started again")
        if key == "lost-start":
            self.worker.dockerd.schedule(0, self._lose_start, container)

    def _lose_start(self, container):
        """Cut the power after the command has begun, and before the Engine has recorded that."""
        self.worker.kill(power=True)
        container.state = "created"
        self.worker.start()

    def _check(self):
        self.checker.write_rows(self._state)

    async def main(self):
        for machine in self.sim.machines.values():
            machine.start()
        await self._wait_for(self._missing_nodes)
        await self._attempt(lambda control, _: control.submit(CreateService(id="db", spec=json.dumps(DB))))
        await self._wait_for(self._unsettled)
        for fault in self.rounds:
            await asyncio.gather(self._attempt(partial(self._client, fault), 60), self._inject(fault))
            await self._wait_for(self._unsettled)

    async def _client(self, key, control, _state):
        """Take the CLI's steps, and keep asking for a start. After an error it vanishes."""
        step = partial(AdvanceOneOff, id=key, service="db")
        await control.submit(CreateOneOff(id=key, service="db", args=("repair",), hold=True))
        while (task := (await control.read_state()).tasks.get(key)) and task.status.state < TaskState.READY:
            await asyncio.sleep(0.2)
        if task is None:
            return
        node = self._state.nodes[task.node_id]
        async with open_call(control.open_stream, node, ATTACH, AttachParams(task=key)) as stream:
            await stream.recv()
            for second in range(15):
                with suppress(ClusterError):
                    await control.submit(RestartService(service="db") if second == 8 else step(step="start"))
                await asyncio.sleep(1)
            with suppress(TimeoutError):
                await call_node(control.open_stream, node, CONTROL, ControlParams(task=key, signal="SIGINT"))
        await control.submit(step(step="remove"))

    async def _inject(self, fault):
        await asyncio.sleep(self._rng.uniform(0, self._rng.choice((2, 12))))
        victims = {
            "leader": [machine for machine in self.sim.running if machine.is_leader()],
            "daemon": [self.worker],
            "power": [self.worker],
            "blackout": self.sim.running,
        }.get(fault, [])
        for machine in victims:
            machine.kill(power=fault in ("power", "blackout"))
        await asyncio.sleep(self._rng.choice((1, 25)))
        for machine in victims:
            machine.start()

    def _unsettled(self):
        yield from self._missing_nodes()
        containers = self.worker.dockerd.all_containers
        if cleanup.has_work(self._state) or any(ONE_OFF_LABEL in one.labels for one in containers):
            yield "a one-off task or its hold is left"
        if not any(one.state == "running" for one in containers):
            yield "the service does not run"


@pytest.mark.parametrize("seed", sweep(range(3)))
def test_it_runs_once_and_alone_and_is_removed(seed):
    scenario = Scenario(seed)
    assert scenario.run().violation is None
    assert scenario.starts["lost-start"] == scenario.starts["none"] == 1


def test_a_start_without_a_permit_is_caught(monkeypatch):
    monkeypatch.setattr(Attachments, "check_start", lambda *_: None)
    assert Scenario(0, ["lost-start"]).run().violation.rule == "runs-once"


def test_a_hold_that_ends_early_is_caught(monkeypatch):
    monkeypatch.setattr(
        cleanup, "_needs_hold", lambda _, task: task and task.status.state < TaskState.RUNNING
    )
    assert Scenario(0, ["none"]).run().violation.rule == "single-writer"
