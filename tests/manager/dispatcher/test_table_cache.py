"""The leader's memory of tables, and of what agents were told: whose kernel may still hold what has left
traffic."""

from __future__ import annotations

from dataclasses import replace

import pytest

from swarmpy.manager.dispatcher.draining import DrainTracker
from swarmpy.manager.dispatcher.table_cache import MAX_UNACKED, NetworkSync, TableCache
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.network import draining, tables
from swarmpy.plan.types import IncrementalWork, run_to_completion
from swarmpy.sim.runtime.clock import SimClock
from swarmpy.state.changes import Delete
from swarmpy.state.table import Table
from tests.plan.harness import PlanHarness, make_node, spec


class Scene:
    """Two nodes in the routing mesh; a published service runs on one of them, and the other knows of it."""

    def __init__(self) -> None:
        self.stage = PlanHarness(make_node("w1"), make_node("w2"))
        self.ingress = self.stage.create_ingress()
        self.service = self.stage.create(
            spec("web", 1, EndpointSpec={"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]})
        )
        self.stage.run_agents()
        (self.task,) = self.stage.running(self.service)
        self.other = next(f"node-{item}" for item in ("w1", "w2") if f"node-{item}" != self.task.node_id)
        self.now = 100.0
        self.tables, self.told, self.seq = (
            TableCache(lambda: self.stage.state),
            NetworkSync(started_at=self.now),
            0,
        )
        self.leaving = DrainTracker(SimClock(lambda: self.now), lambda: [(self.other, self.told)], list)

    def tell(self, *, full: bool = False) -> bool:
        """The other node hears what is new to it; whether anything is."""
        message = run_to_completion(self.told.next_update(self.tables, self.other, self.seq + 1, full=full))
        self.seq += message is not None
        return message is not None

    def told_all(self) -> None:
        assert self.tell(full=True)
        self.told.acknowledge(self.seq)

    def remove(self) -> None:
        """The only published service goes: nobody is in the routing mesh any more but who has its task."""
        self.stage.remove(self.service)
        self.task = self.stage.state.tasks[self.task.id]
        assert self.task.desired > TaskState.RUNNING

    def waits(self) -> bool:
        """Whether the task's stop waits for anybody's answer."""
        return (
            self.leaving.stop_delay(self.stage.state, self.task, TaskState.RUNNING)
            > draining.DEFAULT_DRAIN_DELAY
        )


def test_a_node_that_is_to_drop_the_network_is_waited_for_until_it_has() -> None:
    """It no longer was told of the network, but its mesh still held the task."""
    scene = Scene()
    scene.told_all()
    assert scene.ingress in scene.told.tables
    scene.remove()
    assert scene.waits(), "it has not been told yet"
    assert scene.tell()
    assert scene.ingress not in scene.told.tables
    assert scene.waits(), "it was told, and has not answered"
    scene.told.acknowledge(scene.seq)
    assert not scene.waits()


def test_what_a_new_session_left_in_the_kernel_is_not_known_before_its_first_answer() -> None:
    scene = Scene()
    scene.remove()
    assert scene.waits(), "it was told nothing"
    assert scene.tell(full=True)
    assert scene.told.tables == {}
    assert scene.waits(), "it has not taken away what an earlier session left there"
    scene.told.acknowledge(scene.seq)
    assert not scene.waits()


def test_later_news_of_other_networks_do_not_make_up_for_an_answer() -> None:
    scene = Scene()
    scene.told_all()
    scene.remove()
    assert scene.tell()
    first = scene.seq
    again = spec("again", 2, EndpointSpec={"Ports": [{"TargetPort": 80, "PublishedPort": 8081}]})
    scene.stage.create(again)
    assert scene.tell(), "the network is back, with other tasks"
    assert scene.waits()
    scene.told.acknowledge(first)
    assert not scene.waits(), "what came later has nothing to do with it"


def test_a_node_that_is_just_being_told_is_waited_for() -> None:
    """Its news come in portions: between two of them it counted as one that never heard of the network."""
    scene = Scene()
    portions = scene.told.next_update(scene.tables, scene.other, 1, full=True)
    next(portions)
    scene.told.applied_version = scene.stage.state.version  # of an earlier time, without this network
    scene.remove()
    assert scene.waits()


def test_who_never_had_the_network_is_not_waited_for() -> None:
    scene = Scene()
    mine = frozenset({"another"})
    scene.told_all()
    scene.remove()
    assert scene.tell()
    assert not scene.told.may_be_stale(scene.now, mine, scene.task.version)
    assert scene.told.may_be_stale(scene.now, frozenset({scene.ingress}), scene.task.version)
    assert not scene.told.may_be_stale(scene.now, frozenset({scene.ingress}), 1), "it is beyond that"


def test_who_never_answers_delays_those_only_who_share_a_network_with_it() -> None:
    """Its kernel refuses something, say: all of the cluster's stops must not wait for it every time."""
    scene = Scene()
    assert scene.tell(full=True)
    scene.remove()
    theirs = frozenset({"another"})
    assert scene.told.may_be_stale(scene.now, theirs, scene.task.version), "it has just come"
    scene.now += draining.ACK_TIMEOUT
    assert not scene.told.may_be_stale(scene.now, theirs, scene.task.version)
    assert scene.told.may_be_stale(scene.now, frozenset({scene.ingress}), scene.task.version)


@pytest.mark.slow
def test_what_a_node_never_answers_for_is_remembered_in_a_bounded_way() -> None:
    """A day of it made the leader stand still once the node answered at last."""
    scene = Scene()
    scene.told_all()
    scene.remove()
    assert scene.tell()
    sizes = set()
    for number in range(300):
        scene.stage.create(
            spec(
                f"s{number}", 1, EndpointSpec={"Ports": [{"TargetPort": 80, "PublishedPort": 9000 + number}]}
            )
        )
        assert scene.tell()
        sizes.add(len(scene.told._unacked))
    assert max(sizes) == MAX_UNACKED
    assert scene.waits()
    scene.told.acknowledge(scene.seq)
    assert not scene.waits()


# ---------------------------------------------------------------- what tables cost

NETWORKS = 8


def crowded() -> tuple[PlanHarness, TableCache, NetworkSync]:
    """A service in each of several networks, all of them on one node, which was told of all; a second node has
    a task in the first network."""
    stage = PlanHarness(make_node("w1"), make_node("w2"), make_node("w3"))
    for number in range(NETWORKS):
        stage.create_network(f"n{number}")
        only = [] if number == 0 else ["node.hostname==w1"]
        stage.create(spec(f"s{number}", 2, template={
            "Networks": [{"Target": f"network-n{number}"}],
            "Placement": {"Constraints": ["node.hostname!=w3", *only]},
        }))  # fmt: skip
    stage.run_agents()
    known, told = TableCache(lambda: stage.state), NetworkSync()
    assert run_to_completion(told.next_update(known, "node-w1", 1, full=True)) is not None
    assert known.build_count == NETWORKS
    return stage, known, told


def test_a_change_costs_the_tables_in_which_it_may_show() -> None:
    """With a thousand networks the leader was silent for seconds whenever a service or a node changed."""
    stage, known, told = crowded()

    def made() -> int:
        before = known.build_count
        assert run_to_completion(told.next_update(known, "node-w1", 2, full=False)) is None
        return known.build_count - before

    service = stage.state.services["service-s3"]
    stage.update(service.id, service.spec.replace("{", '{"Labels": {"a": "b"}, ', 1))
    assert made() == 1
    stage.set_node("w3", labels={"a": "b"})
    assert made() == 0, "it has nothing to do with any"
    stage.set_node("w2", labels={"a": "b"})
    assert made() == 1
    stage.set_node("w1", labels={"a": "b"})
    assert made() == NETWORKS


def test_a_table_costs_the_services_of_its_network() -> None:
    class Counted(dict):
        def values(self):
            raise AssertionError("all services are looked at")

        __iter__ = items = values

    stage, _, _ = crowded()
    state = replace(stage.state, services=Table(Counted(stage.state.services.rows)))
    for network in state.networks:
        assert tables.build_table(state, network) == tables.build_table(stage.state, network)


def test_a_node_is_told_of_many_networks_in_portions_while_the_world_moves() -> None:
    stage, known, _ = crowded()
    told, version = NetworkSync(), stage.state.version
    portions = told.next_update(known, "node-w1", 1, full=True)
    next(portions)
    stage.put(Delete("network", "network-n6"))
    work = IncrementalWork(portions)
    assert len(list(work)) == NETWORKS - 2, "one table in each"
    assert work.result is not None
    assert [delta.head.name for delta in work.result.deltas] == ["n0", "n1", "n2", "n3", "n4", "n5", "n7"]
    told.acknowledge(1)
    assert told.applied_version == version, "some of it may be older than what came meanwhile"
