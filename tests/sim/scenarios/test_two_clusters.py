"""Two clusters that were one meet again: `init --force-new-cluster` on a manager that was only cut off.

Each scene is played in a whole simulated cluster. Two histories contradict each other, so the invariants of
one cluster do not hold here; what has to hold is that nobody loses what only the other side knew without an
operator's word.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from swarmpy.manager.membership.roles import RoleManager
from swarmpy.model.commands import AnyCommand, CreateService, UpdateNode
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import Node
from swarmpy.ports import RaftRole, TransportError
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.runs import quiet_logs
from swarmpy.sim.scenarios.cluster import ClusterScenario
from tests.sim.scenarios.test_membership import make, roles, tasks_of, until

pytestmark = pytest.mark.slow


class Meeting:
    """Machines m1, m2, w1 go on without m3, which begins anew with what it knows; then they meet."""

    def __init__(self, cluster: ClusterScenario) -> None:
        self.cluster = cluster
        self.boxes = cluster.sim.machines
        self._heal: Callable[[], None] = lambda: None

    def cut_off(self) -> None:
        """Nobody hears m3 any more, nor does it hear them."""
        rest = [box.host for box in self.boxes.values() if box.name != "m3"]
        self._heal = self.cluster.sim.net.partition([self.boxes["m3"].host], rest)

    async def begin_anew(self, name: str = "m3") -> None:
        """`init --force-new-cluster` there."""
        box = self.boxes[name]

        async def work() -> str:
            await box.program_state["node"]._member.force_new_cluster()
            return ""

        assert await self.cluster.operator.run_on(box, work(), "begins anew")
        await until(self.cluster, box.is_leader)

    async def meet(self) -> None:
        """The network heals; the others' daemons restart, so that all of them look for a leader."""
        self._heal()
        for box in list(self.boxes.values()):
            if box.name != "m3":
                box.kill()
                box.start()
        await asyncio.sleep(30)

    def member_id(self, name: str) -> tuple[int, bool, bool]:
        """What the machine remembers of its seat, and whether its log is there."""
        kept = self.member(name).record
        journal = any(path.startswith("raft/journal/") for path in self.boxes[name].storage.live)
        return kept.generation, kept.has_log, journal

    def member(self, name: str) -> Any:
        return self.boxes[name].program_state["node"]._member

    async def say(self, name: str, role: str) -> None:
        """An operator of the new cluster gives the machine's node a role there."""
        control, node_id = self.cluster.control(self.boxes["m3"]), self.member(name).record.node_id
        assert control is not None
        node = (await control.read_state()).nodes[node_id]
        spec = json.dumps({**json.loads(node.spec), "Role": role})
        command: AnyCommand = UpdateNode(node=node.id, version=node.version, spec=spec)
        await control.submit(command)

    async def seated_anew(self, name: str) -> None:
        """The machine's manager takes part in the new cluster's log."""
        mine = self.cluster.log_of(self.boxes["m3"])
        assert mine is not None

        def seated() -> bool:
            voters = {member.id for member in mine.status().members if member.voter}
            return roles(self.cluster, self.boxes[name]) == [RaftRole.FOLLOWER] and len(voters) == 2

        await until(self.cluster, seated, 60)


def play(scene: Callable[[Meeting], Awaitable[None]], *, workers: int = 1) -> None:
    """Form a cluster and play the scene; only what no honest program does ends it early."""
    cluster = ClusterScenario(1, workers=workers, faults=[])
    violate = cluster.sim.report_violation
    finished = list[bool]()

    def judge(rule: str, message: str) -> None:
        if rule == "no-crash":
            violate(rule, message)

    async def main() -> None:
        await cluster.form()
        await scene(Meeting(cluster))
        finished.append(True)

    cluster.sim.report_violation = judge  # type: ignore[method-assign]  # see the file's charter
    cluster.main = main  # type: ignore[method-assign]  # this scene instead of chance
    with quiet_logs():
        outcome = cluster.run()
    assert outcome.violation is None, outcome.violation
    assert finished


@pytest.mark.parametrize("known", [False, True])
def test_a_manager_promoted_after_the_cut_keeps_its_log(known: bool) -> None:
    """The new cluster took it for a worker, and it forgot its log. `known`: the new cluster had heard of the
    promotion, and not of the seat: it would have put the log of another history among its own."""

    async def scene(meeting: Meeting) -> None:
        cluster, box = meeting.cluster, meeting.boxes["w1"]
        if known:
            meeting.member("w1")._raft_member._request_join = _never
            await make(cluster, box, "manager")
            heard = meeting.member("w1").record.node_id
            await until(cluster, lambda: _state(meeting, "m3").nodes[heard].role is Role.MANAGER)
            await asyncio.sleep(1)
        meeting.cut_off()
        if known:
            meeting.member("w1")._raft_member._request_join = meeting.member("w1")._request_membership
        else:
            await make(cluster, box, "manager")
        await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER])
        await meeting.begin_anew()
        await meeting.meet()
        assert meeting.member_id("w1") == (0, True, True)
        assert "--force-new-cluster" in meeting.member("w1").problem
        voters = meeting.cluster.log_of(meeting.boxes["m3"]).status().members  # type: ignore[union-attr]
        assert len(voters) == 1

        if known:
            await meeting.say("w1", "worker")
            await until(cluster, lambda: meeting.member("w1").record.generation == 1)
        await meeting.say("w1", "manager")
        await meeting.seated_anew("w1")
        assert not meeting.member("w1").problem

    play(scene)


def test_a_manager_that_lost_its_seat_says_so() -> None:
    async def scene(meeting: Meeting) -> None:
        meeting.cut_off()
        await meeting.begin_anew()
        await meeting.meet()
        assert meeting.member_id("m1") == (0, True, True)
        assert "--force-new-cluster" in meeting.member("m1").problem
        await meeting.say("m1", "worker")
        await until(meeting.cluster, lambda: meeting.member("m1").record.generation == 1)
        await meeting.say("m1", "manager")
        await meeting.seated_anew("m1")

    play(scene)


def test_an_old_wish_that_is_carried_out_late_is_no_new_word(monkeypatch: pytest.MonkeyPatch) -> None:
    """The promotion was asked for before the cut, and the new cluster came to it after it: it took itself for the
    one that had promoted the node, which forgot what it had learned as a manager of the others."""
    settle = RoleManager._reconcile_role

    async def scene(meeting: Meeting) -> None:
        cluster = meeting.cluster
        leader = next(box for box in cluster.sim.running if box.is_leader())
        if leader.name == "m3":
            await cluster.operator.transfer_leadership(leader)
            await until(
                cluster, lambda: any(box.is_leader() and box.name != "m3" for box in cluster.sim.running)
            )
        held = asyncio.Event()

        async def later(service: RoleManager, node: Node) -> bool:
            await held.wait()
            return await settle(service, node)

        monkeypatch.setattr(RoleManager, "_reconcile_role", later)
        node_id = meeting.member("w1").record.node_id
        await make(cluster, meeting.boxes["w1"], "manager")
        await until(cluster, lambda: _state(meeting, "m3").nodes[node_id].view.role == "manager")
        meeting.cut_off()
        monkeypatch.undo()
        held.set()
        await until(cluster, lambda: roles(cluster, meeting.boxes["w1"]) == [RaftRole.FOLLOWER])
        await meeting.begin_anew()
        await until(cluster, lambda: _state(meeting, "m3").nodes[node_id].role is Role.MANAGER)
        await meeting.meet()
        assert meeting.member_id("w1") == (0, True, True)

    play(scene)


def test_the_others_may_end_a_cluster_that_was_begun_by_mistake() -> None:
    """They demoted the manager that was cut off: nobody dialled it any more, and two clusters went on for ever."""

    async def scene(meeting: Meeting) -> None:
        cluster, box = meeting.cluster, meeting.boxes["m3"]
        node_id = meeting.member("m3").record.node_id
        meeting.cut_off()
        await meeting.begin_anew()
        while _state(meeting, "m1").nodes[node_id].role is Role.MANAGER:
            await cluster.operator.set_role(node_id, "worker")
            await asyncio.sleep(0.1)
        await meeting.meet()
        box.kill()
        box.start()
        await until(cluster, lambda: cluster.state_of(box) is None)
        assert any(meeting.boxes[name].is_leader() for name in ("m1", "m2"))

    play(scene)


def test_the_other_side_can_go_on_instead() -> None:
    """What a log that lost its seat knows is of use to who begins anew with it."""

    async def scene(meeting: Meeting) -> None:
        cluster = meeting.cluster
        meeting.cut_off()
        await until(cluster, lambda: any(meeting.boxes[name].is_leader() for name in ("m1", "m2")))
        spec = json.dumps({"Name": "late", "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}}})
        while not await cluster.operator.submit(lambda _: CreateService(id="late", spec=spec), "create"):
            await asyncio.sleep(0.1)
        await until(cluster, lambda: bool(_state(meeting, "m1").services.get("late")))
        await meeting.begin_anew("m3")
        await meeting.meet()
        meeting.boxes["m3"].kill()
        await meeting.begin_anew("m1")
        assert _state(meeting, "m1").services.get("late")
        await until(cluster, lambda: any(running(meeting.boxes[name]) for name in ("m1", "m2", "w1")), 60)

    play(scene)


def test_a_node_that_joined_after_the_cut_keeps_its_containers() -> None:
    """The new cluster does not know it, which was taken for its removal: it stopped all that ran there."""

    async def scene(meeting: Meeting) -> None:
        cluster = meeting.cluster
        spec = {
            "Name": "agent",
            "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}},
            "Mode": {"Global": {}},
        }
        assert await cluster.operator.submit(lambda _: CreateService(id="a", spec=json.dumps(spec)), "create")
        meeting.cut_off()
        late = cluster.operator.add_machine("worker")
        assert late is not None
        late.start()
        await until(cluster, lambda: bool(running(late)))
        held = running(late)
        await meeting.begin_anew()
        await meeting.meet()
        assert running(late) == held
        assert "do not know this node" in meeting.member(late.name).problem

    play(scene)


def test_a_removed_node_still_ends_what_it_runs() -> None:
    async def scene(meeting: Meeting) -> None:
        cluster, box = meeting.cluster, meeting.boxes["w1"]
        await tasks_of(cluster, 8)
        node_id = cluster.operator.node_of(box)
        box.kill()
        await until(cluster, lambda: cluster.latest.nodes[node_id].status.state is NodeState.DOWN, 60)
        assert await cluster.operator.remove(node_id, force=False)
        box.start()
        assert running(box)
        await until(cluster, lambda: not running(box), 60)

    play(scene)


def running(box: SimMachine) -> set[str]:
    """Ids of the containers that run on the machine."""
    return {container.id for container in box.dockerd.all_containers if container.state == "running"}


async def _never(_body: object) -> Any:
    raise TransportError("no manager answers")


def _state(meeting: Meeting, name: str) -> Any:
    return meeting.cluster.state_of(meeting.boxes[name])
