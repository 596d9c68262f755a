"""A three-node planner harness for volume tests. Every plan is checked against the planner's laws."""

import json
from typing import Any

from msgspec.structs import replace

from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.model import commands as c
from swarmpy.model.labels import NAMESPACE_LABEL, ROUTES_LABEL
from swarmpy.model.labels.volumes import LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.volume_lifecycle.moves import startable_moves
from swarmpy.state.changes import Put
from tests.features.rules import ADMIT_STEP, RULES
from tests.plan.harness import SECOND, PlanHarness, make_node, spec
from tests.plan.oracle import checked_planner

START_FIRST = {"UpdateConfig": {"Order": "start-first"}}


def mount(name: str = "data", driver: str = "", **options: str) -> dict[str, Any]:
    config = {"VolumeOptions": {"DriverConfig": {"Name": driver, "Options": options}}}
    return {"Type": "volume", "Source": name, "Target": f"/{len(name)}", **config}


def stateful(
    name="db", replicas=1, *, mounts=None, image="app:1", affinity="", template=None, **extra
) -> str:
    container = {"ContainerSpec": {"Image": image, "Mounts": mounts or [mount()]}}
    labels = {LABEL: affinity} if affinity else {}
    return spec(name, replicas, template=container | (template or {}), Labels=labels, **extra)


class VolumeHarness(PlanHarness):
    """A cluster with the default `preferred` before its upgrade is complete, or with `new` a new one."""

    def __init__(self, *extra_nodes, new=False) -> None:
        nodes = [make_node(name, plugins=(("Volume", "ebs"),)) for name in ("w1", "w2", "w3")]
        super().__init__(*nodes, *extra_nodes, planner=checked_planner(invariants=True))
        if new:
            self.put(Put(replace(self.state.cluster, volume_affinity="auto", feature_level=FEATURE_LEVEL)))

    def submit(self, command) -> tuple[str, ...]:
        changes, result = admit(self.now, self.state, command, {}, RULES)
        self.put(*changes)
        self.plan()
        return result.warnings

    def deploy(self, text: str, *, stack_rollback: bool = False) -> tuple[str, ...]:
        """Create or update a service, let its tasks start, and return the warnings."""
        old = self.state.service_named(json.loads(text)["Name"])
        warnings = self.submit(
            c.UpdateService(service=old.id, version=old.version, spec=text, skip_canary=stack_rollback)
            if old
            else c.CreateService(id=f"service-{self.state.version}", spec=text)
        )
        self.settle()
        return warnings

    def finish_move(self) -> str:
        """Carry out the only move as the leader does, and return its target."""
        [(move, volumes)] = startable_moves(self.state, {})
        names, source = tuple(item.name for item in volumes), volumes[0].node_id
        for name in names:
            self.hold(source.removeprefix("node-"), name)
        self.settle()
        self.submit(
            c.ReleaseVolume(names=names, node_id=source, holder="h", moved_to=move.target, move=move.id)
        )
        self.settle()
        return move.target.removeprefix("node-")

    def settle(self) -> None:
        self.plan()
        self.run_agents()
        self.advance(6)
        self.run_agents()

    def slots(self, name: str = "db"):
        return self.live(self.state.service_named(name).id)

    def where(self, name: str = "db") -> list[str]:
        """Return the nodes of the service's running tasks, by slot."""
        running = [task for task in self.slots(name) if task.status.state == TaskState.RUNNING]
        return [task.node_id.removeprefix("node-") for task in running]

    def start_crowded(self, text: str) -> str:
        """Deploy `db`, and load its node so that the scheduler would choose any other. Return that node."""
        self.deploy(text)
        [home] = self.where()
        self.deploy(spec("load", 3, template={"Placement": {"Constraints": [f"node.hostname=={home}"]}}))
        return home

    def hold(self, node: str, name: str = "data", holder: str = "h", **fields) -> None:
        self.submit(c.HoldVolume(name=name, node_id=f"node-{node}", holder=holder, ttl=30 * SECOND, **fields))

    def release(self, node: str, *names: str, to: str = "") -> None:
        target = f"node-{to}" if to else ""
        self.submit(
            c.ReleaseVolume(names=names or ("data",), node_id=f"node-{node}", holder="h", moved_to=target)
        )


MEDIA = mount("media")


def worker(replicas=1, *, name="worker", image="worker", labels=None, mounts=(MEDIA,), **options) -> str:
    raw = json.loads(stateful(name, replicas, mounts=list(mounts), image=image, **options))
    raw["Labels"] |= {NAMESPACE_LABEL: "shop", **(labels or {})}
    for item in raw["TaskTemplate"]["ContainerSpec"]["Mounts"]:
        if item["Type"] == "volume":
            item["VolumeOptions"]["Labels"] = {NAMESPACE_LABEL: "shop"}
    return json.dumps(raw)


def web(replicas=1, *, name="web", image="web", labels=None, **options) -> str:
    routes = {ROUTES_LABEL: f"{name}.test,port=8000,tls=off"}
    return worker(replicas, name=name, image=image, labels=routes | (labels or {}), **options)


class SharingHarness(VolumeHarness):
    """A cluster with the default `auto` that can have routes."""

    def __init__(self, *extra_nodes) -> None:
        super().__init__(*extra_nodes, new=True)
        self.create_ingress()

    def service(self, name: str):
        return self.state.service_named(name)

    def deploy_stack(self, *texts: str) -> tuple[str, ...]:
        """Deploy the stack `shop` in one batch, and return the warnings."""
        stack = stacks.Stack("shop", services=tuple((text, "") for text in texts))
        steps = stacks.plan(self.now, self.state, stack, str(self.state.version), admit=ADMIT_STEP)
        for step in steps:
            if step.command is not None:
                self.put(*admit(self.now, self.state, step.command, {}, RULES)[0])
        self.settle()
        return tuple(text for step in steps for text in step.warnings)

    def roll_back(self, name: str) -> None:
        old = self.service(name)
        self.submit(c.UpdateService(service=old.id, version=old.version, spec=old.spec, rollback="previous"))
        self.settle()

    def use(self, node: str, name: str = "media") -> None:
        """Choose a copy as `volume use` does."""
        others = [item.node_name for item in self.state.volumes_named(name) if item.node_name != node]
        for other in others:
            self.hold(other, name)
        self.run_agents()
        self.submit(c.RecordVolume(name=name, node_id=f"node-{node}"))
        for other in others:
            self.release(other, name)
        self.settle()

    def nodes_in_use(self) -> set[str]:
        """Return the nodes of the live tasks."""
        placed = (task for task in self.state.tasks if task.desired <= TaskState.RUNNING and task.node_id)
        return {task.node_id.removeprefix("node-") for task in placed}


def other_than(node: str) -> str:
    return "w2" if node == "w1" else "w1"


def drain(cluster, node: str) -> tuple[str, ...]:
    stored = cluster.state.nodes[f"node-{node}"]
    return cluster.submit(
        c.UpdateNode(node=stored.id, version=stored.version, spec='{"Availability":"drain"}')
    )
