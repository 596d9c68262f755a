"""Whatever an operator and the nodes do, the tasks that share a volume write to one copy, the current one.

The test tracks that copy on its own: it is where the first writer ran, until a move, a restore or a choice.
"""

import random
from contextlib import suppress

import pytest
from msgspec.structs import replace

from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.model import commands as c
from swarmpy.model.errors import ClusterError
from swarmpy.model.labels import compose
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import VolumeRestore
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.rebalance import planner as rebalancer
from swarmpy.plan.volume_lifecycle.moves import startable_moves
from swarmpy.plan.volumes.mounts import is_quiesced, task_volumes
from tests.plan.volumes.harness import SharingHarness, web, worker
from tests.sim.selection import sample

NODES = ("w1", "w2", "w3")
CANARY = {"io.swarmpy.canary": "50%:1m"}
SEEDS = 12


class Scenario(SharingHarness):
    """Operations do not wait for the cluster to settle, so they overlap."""

    def __init__(self, seed: int) -> None:
        self.current = ""
        super().__init__()
        self.planner = reconcile.Planner().plan
        self.rng = random.Random(seed)
        self.image = 0
        self.labels = {compose.LABEL: "true"} if seed % 2 else {}

    def put(self, *changes) -> None:
        super().put(*changes)
        for task in self.state.tasks:
            is_up = is_reachable(self.state.nodes.get(task.node_id))
            if is_up and task.status.state == TaskState.RUNNING and task_volumes(self.state, task, ""):
                self.current = self.current or task.node_id
                assert task.node_id == self.current, f"{task.name} runs on another copy"

    def spec_of(self, name: str, replicas: int) -> str:
        self.image += self.rng.random() < 0.5
        order = {"UpdateConfig": {"Order": self.rng.choice(("", "", "start-first", "stop-first"))}}
        if name == "worker":
            return worker(replicas, image=f"worker:{self.image}", labels=self.labels, **order)
        labels = self.labels | self.rng.choice(({}, {}, CANARY))
        return web(replicas, image=f"web:{self.image}", labels=labels, **order)

    def begin(self) -> None:
        """Deploy in any order. Workers that have run apart before there is a route are split already."""
        texts = [make(self.rng.randint(1, 3), labels=self.labels) for make in (web, worker)]
        how = self.rng.choice(("stack", "web first", "worker first"))
        if how == "stack":
            self.deploy_stack(*self.rng.sample(texts, 2))
            return
        for text in texts if how == "web first" else (worker(), texts[0]):
            self.submit(c.CreateService(id=f"service-{self.state.version}", spec=text))
            self.progress()

    def progress(self) -> None:
        """Let some of the tasks take their next step."""
        for _ in range(self.rng.randrange(4)):
            self.survey()
            for task in list(self.state.tasks):
                current = self.state.tasks.get(task.id)
                if current and (state := self._next_state(current)) and self.rng.random() < 0.7:
                    self.report(current, state)
            self.advance(self.rng.choice((0.1, 1, 6, 20)))

    def any_node(self) -> str:
        """Prefer the node with the data."""
        return self.rng.choice((*NODES, *[self.current.removeprefix("node-") or "w1"] * 2))

    def any_service(self):
        return self.service(self.rng.choice(("web", "worker"))) or self.service("web")

    def change(self) -> None:
        name = self.rng.choice(("web", "worker"))
        text, old = self.spec_of(name, self.rng.randint(0, 4)), self.service(name)
        self.submit(
            c.UpdateService(service=old.id, version=old.version, spec=text)
            if old
            else c.CreateService(id=f"service-{self.state.version}", spec=text)
        )

    def release_stack(self) -> None:
        names = self.rng.sample(("web", "worker"), 2)
        self.deploy_stack(*(self.spec_of(name, self.rng.randint(1, 4)) for name in names))

    def roll_back_one(self) -> None:
        old = self.any_service()
        self.submit(c.UpdateService(service=old.id, version=old.version, spec=old.spec, rollback="previous"))

    def remove_worker(self) -> None:
        if service := self.service("worker"):
            self.submit(c.RemoveService(service=service.id))

    def rebalance(self) -> None:
        self.submit(rebalancer.as_command(rebalancer.plan_all(self.state)))

    def crash(self) -> None:
        started = [
            task for task in self.state.tasks if self._next_state(replace(task, desired=TaskState.SHUTDOWN))
        ]
        if started:
            self.report(self.rng.choice(started), TaskState.FAILED, "exit 1")

    def change_availability(self) -> None:
        name = self.any_node()
        is_active = self.state.nodes[f"node-{name}"].view.availability == "active"
        self.set_node(
            name, availability=self.rng.choice(("drain", "drain", "pause")) if is_active else "active"
        )

    def lose_node(self) -> None:
        self.set_node(self.any_node(), state=NodeState.DOWN)

    def repair_nodes(self) -> None:
        for name in NODES:
            if not is_reachable(self.state.nodes[f"node-{name}"]):
                self.regain(name)
            self.set_node(name, availability="active")

    def regain(self, name: str) -> None:
        """A node that returns has been restarted, so its containers have stopped."""
        for task in self.state.tasks_on(f"node-{name}"):
            if task.id in self.state.tasks and TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING:
                self.report(task, TaskState.FAILED, "the node restarted")
        self.set_node(name, state=NodeState.READY)

    def request_move(self) -> None:
        if self.current:
            target, key = f"node-{self.rng.choice(NODES)}", f"move-{self.state.version}"
            self.submit(
                c.MoveVolume(id=key, name="media", node_id=self.current, target=target, overwrite=True)
            )

    def carry_out_move(self) -> None:
        for move, [volume] in startable_moves(self.state, {}):
            if not is_reachable(self.state.nodes[volume.node_id]):
                continue
            self.hold(volume.node_name, "media")
            try:
                self.run_agents()
                assert is_quiesced(self.state, "media", volume.node_id)
                self.switch(move.target, c.ReleaseVolume(
                    names=("media",), node_id=volume.node_id, holder="h", moved_to=move.target, move=move.id
                ))  # fmt: skip
            finally:
                self.release(volume.node_name, "media")

    def restore(self) -> None:
        """Restore a snapshot in place of the copy on a node that is lost now."""
        if not self.current:
            return
        self.set_node(self.current.removeprefix("node-"), state=NodeState.DOWN)
        restore = VolumeRestore(id=f"restore-{self.state.version}", snapshot="s", taken_at=1, overwrite=True)
        target = self.rng.choice(NODES)
        self.submit(
            c.RestoreVolumes(node_id=self.current, target=f"node-{target}", restores={"media": restore})
        )
        self.progress()
        volume = self.state.volume_on("media", self.current)
        self.hold(target, "media")
        self.switch(f"node-{target}", c.ReportRestore(volume=volume.id, restore=volume.restore, holder="h"))
        self.release(target, "media")

    def choose_old_copy(self) -> None:
        copies = [item for item in self.state.volumes if is_reachable(self.state.nodes[item.node_id])]
        if not copies or self.state.moving_volumes():
            return
        chosen = self.rng.choice(copies)
        held = [item.node_name for item in copies if item.users and item is not chosen]
        for node in held:
            self.hold(node, "media")
        self.run_agents()
        self.switch(chosen.node_id, c.RecordVolume(name="media", node_id=chosen.node_id))
        for node in held:
            self.release(node, "media")

    def switch(self, node_id: str, command) -> None:
        before, self.current = self.current, node_id
        try:
            self.submit(command)
        except ClusterError:
            self.current = before
            raise

    def recover(self) -> None:
        self.repair_nodes()
        self.carry_out_move()
        options = {"labels": self.labels, "affinity": "" if self.labels else "shared"}
        self.deploy_stack(web(3, image="web:last", **options), worker(2, image="worker:last", **options))
        for _ in range(4):
            self.settle()


OPERATIONS = (
    *[Scenario.change] * 3,
    *[Scenario.carry_out_move] * 4,
    *[Scenario.change_availability] * 2,
    *[Scenario.repair_nodes] * 3,
    Scenario.lose_node,
    Scenario.release_stack,
    Scenario.roll_back_one,
    Scenario.remove_worker,
    Scenario.rebalance,
    Scenario.crash,
    *[Scenario.request_move] * 2,
    Scenario.restore,
    Scenario.choose_old_copy,
)


@pytest.mark.parametrize("seed", sample(range(SEEDS), *range(4)))
def test_sharers_are_never_split(seed):
    scenario = Scenario(seed)
    scenario.begin()
    for _ in range(40):
        with suppress(ClusterError, stacks.StackError):
            scenario.rng.choice(OPERATIONS)(scenario)
        scenario.progress()
    scenario.recover()
    assert scenario.where("web") + scenario.where("worker") == [scenario.current.removeprefix("node-")] * 5
