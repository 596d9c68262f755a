"""A stack with a proxy, an application and a database, whose releases are judged by its route."""

import random

from msgspec.structs import replace

from swarmpy.features.checkpoints.plan import steps as checkpoint_steps
from swarmpy.features.stacks.plan import deploy as stack
from swarmpy.features.stacks.plan.releases import steps
from swarmpy.features.stacks.plan.route_check import baseline
from swarmpy.features.stacks.plan.route_check.judge import ReleaseJudge
from swarmpy.features.stacks.plan.route_check.sample import Sample
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.labels import BUILT_LABEL, ROUTES_LABEL, dependencies
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Release, RouteCheck
from swarmpy.model.specs import service_view
from swarmpy.model.streams.traffic import Outcomes, TaskTraffic
from swarmpy.plan.releases import history
from swarmpy.plan.volumes import survey
from swarmpy.state.changes import Put
from tests.features.stacks.harness import StackHarness, service
from tests.plan.harness import SECOND
from tests.plan.leader import admit

ROUTE = "shop.test,port=80,tls=off"


def member(name, tag, labels=None, volume="", *, read_only=False, grace=10, **fields):
    mounts = (
        [{"Type": "volume", "Source": volume, "Target": "/data", "ReadOnly": read_only}] if volume else []
    )
    image = "postgres" if name == "db" else name
    return service(
        name,
        container={"Image": f"{image}:{tag}", "StopGracePeriod": grace * SECOND},
        labels=labels,
        mounts=mounts,
        **fields,
    )


def front(tag=1, route=ROUTE, after="app", **fields):
    return member("front", tag, {ROUTES_LABEL: route, dependencies.ORDER_LABEL: after}, **fields)


def app(tag, labels=None, **fields):
    return member("app", tag, {dependencies.LABEL: "db", BUILT_LABEL: "id"} | (labels or {}), **fields)


def db(tag, **fields):
    return member("db", tag, volume="data", **fields)


def action(name):
    return {"UpdateConfig": {"FailureAction": name, "Parallelism": 1}}


class Site(StackHarness):
    """`front` answers according to the tags of the running images:

    STATUS or STATUSxSECONDS: that status, for ever or at first. `writes`: half of the visitors get an error.
    `crash`: the task exits. `busy`: it uses all of its grace period.

    With `listeners`, the tasks behind the route report that number by service, as real agents do.
    """

    def __init__(self, *services, rate=0, broken=0.0, nodes=(), listeners=None):
        super().__init__(*nodes)
        self.listeners = listeners or {}
        self.outage = 0
        """The status of all requests, whatever runs."""
        self.rate = rate
        self.broken = broken
        self.is_observable = True
        self._random = random.Random(1)
        self._seconds = []
        """The requests of each second."""
        self._specs = {}
        self._stopped_at = {}
        self.release(front(), app(1), db(1), *services)

    def submit(self, command):
        self.put(*admit(self.now, self.state, command, {})[0])
        self.plan()

    def _next_state(self, task):
        if task.status.state is TaskState.RUNNING and task.desired > TaskState.RUNNING:
            self._stopped_at.setdefault(task.id, self.now)
            is_busy = task.view.container.image.endswith("busy")
            if is_busy and self.now < self._stopped_at[task.id] + task.view.container.stop_grace_period:
                return None
        return super()._next_state(task)

    def report(self, task, state, err=""):
        super().report(task, state, err)
        task = self.state.tasks.get(task.id)
        if task and state is TaskState.RUNNING and task.service_name in self.listeners:
            status = replace(task.status, listeners=self.listeners[task.service_name])
            self.put(Put(replace(task, status=status)))

    def _status(self):
        if self.outage:
            return self.outage
        for name in ("app", "db"):
            if not self.tags(name):
                return 502
        for task in (one for one in self.state.tasks if one.status.state is TaskState.RUNNING or one.job):
            status, _, seconds = task.view.container.image.partition(":")[2].partition("x")
            if len(status) == 3 and (not seconds or self.now < task.state_since + int(seconds) * SECOND):
                return int(status)
        return 200

    def tags(self, name):
        tasks = self.running(self.state.service_named(name).id)
        return {task.view.container.image.partition(":")[2] for task in tasks}

    def _samples(self, queries):
        if not self.is_observable:
            return {name: Sample() for name in queries}
        total, recent, latest = (sum(self._seconds[start:], Outcomes()) for start in (0, -300, -20))
        traffic = TaskTraffic(total, recent=recent, latest=latest)
        return {
            name: Sample(dict.fromkeys(query.routes, self._status()), {("m1", query.counted[0]): traffic})
            for name, query in queries.items()
        }

    def _visit(self):
        share = 0.5 if "writes" in self.tags("app") else self.broken
        if self.outage or (self._status() != 200 and self.latest.number > 1):
            share = 1
        self._seconds.append(
            Outcomes(self.rate, sum(self._random.random() < share for _ in range(self.rate)))
        )

    def _advance_checkpoints(self):
        """Act as the leader, whose nodes take each step at once."""
        for checkpoint in self.state.checkpoints:
            step = checkpoint_steps.due(self.state, checkpoint)
            self.submit(c.AdvanceCheckpoint(id=checkpoint.id, step=step))

    def tick(self, seconds=1):
        for _ in range(seconds):
            if request := survey.next_survey(self.state):
                self.submit(replace(request, volumes={one.id: () for one in self.state.nodes}))
            self._advance_checkpoints()
            self.run_agents()
            for task in (one for one in self.state.tasks if one.status.state is TaskState.RUNNING):
                if task.view.container.image.endswith("crash"):
                    self.report(task, TaskState.FAILED, "task: non-zero exit (1)")
                elif task.job and self.now >= task.state_since + 20 * SECOND:
                    self.report(task, TaskState.COMPLETE)
            self._visit()
            if self.latest.awaits_verdict:
                samples = self._samples(self.judge.queries(self.now, self.state, self.latest))
                if command := self.judge.look(self.now, self.state, self.latest, samples):
                    self.submit(command)
            if self.latest.state == "running":
                self.submit(c.AdvanceRelease(id=self.latest.id))
            self.advance(1)

    def start(self, *services, atomic=False):
        self._specs |= {service_view(text).name: (text, auth) for text, auth in services}
        planned = steps.from_plan(self.steps(stack.Stack("s", services=tuple(self._specs.values()))))
        changed = {step.service_name for step in planned}
        release = Release(id=f"r{self.state.version}", stack="s", atomic=atomic, steps=steps.encode(planned))
        samples = self._samples(baseline.queries(self.state, release, changed))
        if found := baseline.from_samples(self.now, self.state, release, changed, samples):
            release = replace(release, route_check=RouteCheck(baselines=found))
        self.submit(c.StartRelease(release=release))
        self.judge = ReleaseJudge()

    def update(self, spec, pid=7, **fields):
        """Send one request, as `service update` does."""
        old = self.state.service_named(service_view(spec[0]).name)
        command = c.UpdateService(service=old.id, version=old.version, spec=spec[0], **fields)
        self.put(*admit(self.now, self.state, command, {}, Caller(node="node-m1", uid=0, pid=pid))[0])
        self.plan()
        self.judge = ReleaseJudge()

    def seconds_until(self, condition, limit=700):
        for seconds in range(limit):
            if condition():
                return seconds
            self.tick()
        raise AssertionError("it does not happen")

    def finish(self):
        key = self.latest.id
        for _ in range(700):
            self.tick()
            if self.latest.state != "running" and not history.judged(self.state):
                self.tick(7)
                return self.state.releases[key]
        raise AssertionError("the release does not end")

    def release(self, *services, atomic=False):
        self.start(*services, atomic=atomic)
        return self.finish()

    def update_of(self, name):
        return self.state.service_named(name).update

    @property
    def latest(self):
        return history.latest(self.state, "s")


def duration(release):
    return (release.ended_at - release.created_at) // SECOND
