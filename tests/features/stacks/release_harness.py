"""A planner harness that deploys stacks and runs their releases."""

import json

from msgspec.structs import replace

from swarmpy.features.stacks.plan import deploy as stack
from swarmpy.features.stacks.plan.releases import rollback, steps
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.labels import releases as limit
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Release
from swarmpy.plan.releases import history
from swarmpy.plan.volumes import survey
from tests.features.rules import ADMIT_STEP
from tests.features.stacks.harness import StackHarness, service
from tests.plan.leader import admit

ALICE = Caller(node="node-m1", uid=0, user="root", login="alice", pid=7)
JOB = {"ReplicatedJob": {}}


def app(version, name="web", container=None, **fields):
    return service(name, 2, container={"Image": f"app:{version}"} | (container or {}), **fields)


class Releases(StackHarness):
    """Tasks whose image ends in "crash" fail as soon as they run."""

    def submit(self, command, caller=None):
        changes, result = admit(self.now, self.state, command, {}, caller)
        self.put(*changes)
        self.plan()
        return result

    def settle(self, rounds=30):
        for _ in range(rounds):
            if (request := survey.next_survey(self.state)) is not None:
                self.submit(replace(request, volumes={one.id: () for one in self.state.nodes}))
            self.run_agents()
            for task in self.state.tasks:
                if task.status.state == TaskState.RUNNING and task.view.container.image.endswith("crash"):
                    self.report(task, TaskState.FAILED, "task: non-zero exit (1)")
            for release in history.running(self.state):
                self.submit(c.AdvanceRelease(id=release.id))
            self.advance(3)

    def start(self, planned, **fields):
        files = [step for step in planned if isinstance(step.command, c.CreateFile | c.ReviseFile)]
        for step in files:
            self.submit(step.command)
        encoded = steps.encode(steps.from_plan(step for step in planned if step not in files))
        release = Release(id=f"r{self.state.version}", stack="s", steps=encoded, **fields)
        self.submit(c.StartRelease(release=release), ALICE)

    def deploy(self, *services, atomic=False, **fields):
        planned = self.steps(stack.Stack("s", services=services, **fields))
        self.start(planned, source="deploy", atomic=atomic)
        self.settle()
        return planned

    def roll_back(self, to=None, **options):
        target = rollback.choose_target(self.state, self.releases[-1], to, **options)
        planned = rollback.plan(
            self.now, self.state, target, f"s{self.state.version}", admit=ADMIT_STEP, **options
        )
        undo = rollback.release_for(self.state, target, "", "")
        self.start(
            planned,
            source="rollback",
            restores=target.number,
            commit=undo.commit,
            settings=undo.settings,
        )
        self.settle()
        return planned

    def change(self, spec, caller=ALICE, **fields):
        old = self.state.service_named(json.loads(spec[0])["Name"])
        command = c.UpdateService(service=old.id, version=old.version, spec=spec[0], **fields)
        return self.submit(command, caller)

    def set_limit(self, value):
        spec = json.dumps({"Labels": {limit.LABEL: value}})
        self.submit(c.UpdateCluster(version=self.state.cluster.version, spec=spec))

    def images(self, name="web"):
        return {task.view.container.image for task in self.running(self.state.service_named(name).id)}

    @property
    def releases(self):
        return history.releases_of(self.state, "s")

    @property
    def states(self):
        return [release.state for release in self.releases]
