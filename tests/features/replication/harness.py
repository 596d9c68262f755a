"""Whole daemons on the model of DRBD, with one database, in virtual time. All invariants are checked."""

import asyncio
import json
from functools import partial

from swarmpy.api.volumes.operations import VolumeOperations
from swarmpy.features.replication.plan import problems
from swarmpy.model import commands as c
from swarmpy.model.commands import UpdateNode
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.problem_types import Facts
from swarmpy.sim.runs import quiet_logs
from swarmpy.sim.scenarios.replication import ReplicationScenario
from swarmpy.sim.workloads.replica_drills import secondary_loses_power


class Cluster(ReplicationScenario):
    """With `workers`, the copies are on those. `service` is `db` (labelled, two volumes) or `notes` (plain)."""

    def __init__(self, story, *, workers=3, service="db", volumes=("data",), seed=1):
        super().__init__(seed, managers=1 if workers else 3, workers=workers, duration=900)
        self.volumes = {service: volumes}
        self._story = story

    async def run_rounds(self):
        await self._story(self)

    @property
    def state(self):
        return self._committed

    def node(self, machine):
        return next(node for node in self.state.nodes if node.hostname == machine.name)

    def spare(self):
        [machine] = (one for one in self.sim.with_role("worker") if one not in self.stage.machines)
        return machine

    async def call(self, work):
        """Return `work(control)`, run on the first manager."""
        machine = self.sim.machines["m1"]

        async def run():
            try:
                return await work(machine.program_state["node"].control), None
            except Exception as error:
                return None, error

        result, error = await self.sim.loop.spawn(machine.process, run())
        if error:
            raise error
        return result

    async def submit(self, command):
        return await self.call(lambda control: control.submit(command))

    async def operate(self, method, *args, **options):
        async def ignore(_event):
            pass

        return await self.call(
            lambda control: getattr(VolumeOperations(control, self._new_id, ignore), method)(*args, **options)
        )

    async def drain(self, machine):
        node = self.node(machine)
        spec = json.dumps(json.loads(node.spec) | {"Availability": "drain"})
        return (await self.submit(UpdateNode(node=node.id, version=node.version, spec=spec))).warnings

    async def until(self, condition, within=30):
        await self.stage.expect(f"line {condition.__code__.co_firstlineno}", condition, within)

    def task(self):
        [task] = (task for task in self.state.tasks if task.desired <= TaskState.RUNNING)
        return task

    def is_whole(self):
        return [copy.current for copy in self.stage.volume.copies] == [True, True]

    def facts(self):
        return Facts(self.state.at, self.state.at, self.state, None, frozenset(), {})

    async def redeploy(self, name="db"):
        await self._attempt(partial(self.deploy, name=name))
        await asyncio.sleep(1)


def outcome_of(story, **options):
    with quiet_logs():
        return Cluster(story, **options).run()


def play(story, **options):
    outcome = outcome_of(story, **options)
    assert outcome.violation is None, outcome.violation


def story(**options):
    """Make a test of a coroutine that takes the cluster."""

    def decorate(function):
        def test():
            play(function, **options)

        return test

    return decorate


def labels(cluster):
    return [problem.label for problem in problems.volume_problems(cluster.facts())]


async def relabel(cluster, name, new):
    service = cluster.state.service_named(name)
    spec = json.dumps(json.loads(service.spec) | {"Labels": new})
    return await cluster.submit(c.UpdateService(service=service.id, version=service.version, spec=spec))


async def lose_the_current_copy(cluster):
    primary, secondary = cluster.stage.machines
    await secondary_loses_power(cluster.stage)
    primary.kill(power=True)
    secondary.start()
    await cluster.until(lambda: "stale copy" in cluster.task().status.err)
    return primary, secondary
