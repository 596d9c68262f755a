"""A planner harness for updates of a routed service."""

from msgspec.structs import replace

from swarmpy.features.routes.plan.health_admission import record_probe
from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.model.commands import RecordLastProbe
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.orchestrator.old_tasks import awaited_probe
from swarmpy.plan.orchestrator.update_failures import UPDATING
from swarmpy.state.changes import Put
from tests.features.routes.plan_harness import Cluster
from tests.plan.harness import make_node

ROUTE = "shop.test,port=80"
VOLUME = {"Type": "volume", "Source": "data", "Target": "/data"}
BIND = {"Type": "bind", "Source": "/srv/data", "Target": "/data"}


class Site(Cluster):
    def __init__(self, answer=200, *, mount=None, affinity="", routes=ROUTE, replicas=1, **config):
        super().__init__(*(make_node(name) for name in "ab"))
        self.put(Put(replace(self.state.cluster, volume_affinity=affinity, feature_level=FEATURE_LEVEL)))
        self.mounts, self.routes, self.replicas = [mount] if mount else [], routes, replicas
        self.config = {"UpdateConfig": {"Parallelism": 1, **config}} if config else {}
        self.release("app:1")
        self.put(*(Put(replace(task, volumes_surveyed=True)) for task in self.tasks()))
        self.advance(1)
        for task in self.live("web"):
            self.start(task, answer)
        self.advance(60)

    @property
    def service(self):
        return self.state.services["web"]

    def plan(self):
        """Also probe the old tasks, as the leader does. They give no error."""
        result = super().plan()
        service = self.state.services.get("web")
        update = service and service.update
        if update and update.state == UPDATING and awaited_probe(self.state, service, update.started_at):
            command = RecordLastProbe(service="web", started_at=update.started_at)
            self.put(*record_probe(self.now, self.state, command)[0])
            result = super().plan()
        return result

    def release(self, image, **container):
        template = {"ContainerSpec": {"Image": image, "Mounts": self.mounts, **container}}
        self.deploy("web", self.routes, self.replicas, template=template, **self.config)

    def newest(self):
        return max(self.live("web"), key=lambda task: task.created_at)

    def start(self, task, answer=200):
        task = self.state.tasks[task.id]
        answers = (("shop.test", answer),) if answer else ()
        self.put(Put(replace(task, status=replace(task.status, answers=answers))))
        self.report(task, TaskState.RUNNING)

    def crash(self, task):
        self.report(task, TaskState.FAILED, "task: non-zero exit (1)")

    def stop_old(self):
        self.pull_images()
        for task in self.tasks():
            if task.desired > task.status.state == TaskState.RUNNING:
                self.report(task, TaskState.SHUTDOWN)

    def demand(self):
        return dict(build_assignment(self.newest(), self.service, self.state).expected_answers)["shop.test"]

    def serving(self):
        return sorted(
            self.state.tasks[one.id].view.container.image for one in self.table().endpoints if one.serving
        )

    def images(self):
        return sorted(task.view.container.image for task in self.running("web"))
