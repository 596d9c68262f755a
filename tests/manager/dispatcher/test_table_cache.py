"""Network table cache and per-session sync state: which nodes may still route to a draining task."""

from dataclasses import replace

import pytest

from swarmpy.manager.dispatcher.draining import DrainTracker
from swarmpy.manager.dispatcher.table_cache import MAX_UNACKED, NetworkSync, TableCache
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.network import tables
from swarmpy.plan.orchestrator.drain_delay import ACK_TIMEOUT, DEFAULT_DRAIN_DELAY
from swarmpy.plan.types import IncrementalWork, run_to_completion
from swarmpy.sim.runtime.clock import SimClock
from swarmpy.state.changes import Delete
from swarmpy.state.table import Table
from tests.plan.harness import PlanHarness, make_node, spec


class MeshScenario:
    """Two nodes in the routing mesh, with a published service running on one of them."""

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
        """Build the other node's next update, and return whether there was one."""
        message = run_to_completion(self.told.next_update(self.tables, self.other, self.seq + 1, full=full))
        self.seq += message is not None
        return message is not None

    def told_all(self) -> None:
        assert self.tell(full=True)
        self.told.acknowledge(self.seq)

    def remove(self) -> None:
        """Remove the only published service, leaving only its task's node in the routing mesh."""
        self.stage.remove(self.service)
        self.task = self.stage.state.tasks[self.task.id]
        assert self.task.desired > TaskState.RUNNING

    def waits(self) -> bool:
        """Return whether stopping the task waits for an acknowledgement."""
        return self.leaving.stop_delay(self.stage.state, self.task, TaskState.RUNNING) > DEFAULT_DRAIN_DELAY


def test_waits_for_ack_of_network_removal() -> None:
    """The node no longer gets the network's table, but its mesh routes to the task until it acks."""
    scene = MeshScenario()
    scene.told_all()
    assert scene.ingress in scene.told.tables
    scene.remove()
    assert scene.waits(), "it has not been told yet"
    assert scene.tell()
    assert scene.ingress not in scene.told.tables
    assert scene.waits(), "it was told, and has not answered"
    scene.told.acknowledge(scene.seq)
    assert not scene.waits()


def test_new_session_is_stale_until_first_ack() -> None:
    scene = MeshScenario()
    scene.remove()
    assert scene.waits(), "it was told nothing"
    assert scene.tell(full=True)
    assert scene.told.tables == {}
    assert scene.waits(), "it has not taken away what an earlier session left there"
    scene.told.acknowledge(scene.seq)
    assert not scene.waits()


def test_update_of_other_network_does_not_replace_ack() -> None:
    scene = MeshScenario()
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


def test_waits_for_node_while_update_is_built() -> None:
    """Between two steps of building an update, the node must still count as having the network."""
    scene = MeshScenario()
    portions = scene.told.next_update(scene.tables, scene.other, 1, full=True)
    next(portions)
    scene.told.applied_version = scene.stage.state.version  # an earlier version, without this network
    scene.remove()
    assert scene.waits()


def test_does_not_wait_for_node_without_network() -> None:
    scene = MeshScenario()
    mine = frozenset({"another"})
    scene.told_all()
    scene.remove()
    assert scene.tell()
    assert not scene.told.may_be_stale(scene.now, mine, scene.task.version)
    assert scene.told.may_be_stale(scene.now, frozenset({scene.ingress}), scene.task.version)
    assert not scene.told.may_be_stale(scene.now, frozenset({scene.ingress}), 1), "it is beyond that"


def test_node_without_acks_delays_only_shared_networks() -> None:
    """A node whose kernel rejects an update must not delay every task stop in the cluster."""
    scene = MeshScenario()
    assert scene.tell(full=True)
    scene.remove()
    theirs = frozenset({"another"})
    assert scene.told.may_be_stale(scene.now, theirs, scene.task.version), "it has just come"
    scene.now += ACK_TIMEOUT
    assert not scene.told.may_be_stale(scene.now, theirs, scene.task.version)
    assert scene.told.may_be_stale(scene.now, frozenset({scene.ingress}), scene.task.version)


@pytest.mark.slow
@pytest.mark.full
def test_unacked_updates_are_bounded() -> None:
    """An unbounded backlog would stall the leader when the node finally acks."""
    scene = MeshScenario()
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


# ---------------------------------------------------------------- table build cost

NETWORKS = 8


def many_networks() -> tuple[PlanHarness, TableCache, NetworkSync]:
    """Build several networks with a service each, all on one synced node. A second node is in the first
    network.
    """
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


def test_change_rebuilds_only_affected_tables() -> None:
    """With 1,000 networks, rebuilding all tables would block the leader for seconds on every change."""
    stage, known, told = many_networks()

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


def test_table_build_visits_only_its_networks_services() -> None:
    class Counted(dict):
        def values(self):
            raise AssertionError("all services are looked at")

        __iter__ = items = values

    stage, _, _ = many_networks()
    state = replace(stage.state, services=Table(Counted(stage.state.services.rows)))
    for network in state.networks:
        assert tables.build_table(state, network) == tables.build_table(stage.state, network)


def test_update_is_built_in_steps_while_state_changes() -> None:
    stage, known, _ = many_networks()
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
