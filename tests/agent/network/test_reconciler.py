"""The network reconciler on a simulated kernel: following tables and surviving kernel errors."""

import asyncio
from typing import Any
from unittest.mock import patch

import msgspec
import pytest

from swarmpy.agent.network.reconciler import VERIFY_INTERVAL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask, NetworkUpdates
from swarmpy.model.network.dataplane import DnsAnswer, DnsQuery, Link, VethPort
from swarmpy.model.network.tables import Endpoint, NetworkTable, ServiceEntry, compute_delta
from swarmpy.model.objects import TaskStatus
from swarmpy.plan.agent.network.reconcile import NetworkState
from swarmpy.plan.agent.tasks.reconcile import adopt
from swarmpy.sim.runtime.loop import SimLoop
from tests.agent.network.reconciler_rig import (
    PATHS,
    ReconcilerRig,
    run_scenario,
    table,
)


def test_starting_container_keeps_link_across_agent_restart() -> None:
    """The new process has no record of the pending endpoint."""

    async def scenario(scene: ReconcilerRig) -> None:
        network, overlay = "n" * 25, scene.ports.overlay
        starting = AssignedTask(
            id="t3", service_id="s", service_name="web", slot=3, node_id="n1", template="{}", endpoint="{}",
            desired=TaskState.RUNNING,
        )  # fmt: skip
        scene.state.tasks["t3"] = adopt(starting, None)
        await overlay.ensure(Link(network, 4097, 1450, "192.0.2.1", gateways=("10.0.1.100/24",)))
        await overlay.add_veth(VethPort("begun", network, "02:00:00:00:00:03", 1450, "t3"))
        await overlay.add_veth(VethPort("left", network, "02:00:00:00:00:04", 1450, "t4"))
        scene.worker.update_tables(table_update(1, "t1", "t2"))
        await scene.worker.reconcile_now()
        assert set((await overlay.observe())[network].plugs) == {"begun"}
        failed = TaskStatus(state=TaskState.FAILED)
        scene.state.tasks["t3"] = msgspec.structs.replace(scene.state.tasks["t3"], status=failed)
        await scene.worker.reconcile_now()
        assert not (await overlay.observe())[network].plugs

    run_scenario(scenario)


def test_unknown_task_keeps_link_until_assignment_is_complete() -> None:
    """The journal may lack the task whose container is being started."""

    async def scenario(scene: ReconcilerRig) -> None:
        network, overlay = "n" * 25, scene.ports.overlay
        scene.state.tasks_complete = False
        await overlay.ensure(Link(network, 4097, 1450, "192.0.2.1", gateways=("10.0.1.100/24",)))
        await overlay.add_veth(VethPort("begun", network, "02:00:00:00:00:03", 1450, "t3"))
        scene.worker.update_tables(table_update(1, "t1", "t2"))
        await scene.worker.reconcile_now()
        assert set((await overlay.observe())[network].plugs) == {"begun"}
        scene.state.tasks_complete = True
        await scene.worker.reconcile_now()
        assert not (await overlay.observe())[network].plugs

    run_scenario(scenario)


def test_removing_many_veths_does_not_poll_for_each() -> None:
    """When hundreds of containers exit at once, each poll costs as much as starting twenty."""

    async def scenario(scene: ReconcilerRig) -> None:
        network, overlay, looks = "n" * 25, scene.ports.overlay, []
        await overlay.ensure(Link(network, 4097, 1450, "192.0.2.1", gateways=("10.0.1.100/24",)))
        for number in range(50):
            await overlay.add_veth(
                VethPort(f"end{number}", network, f"02:00:00:00:01:{number:02x}", 1450, "t4")
            )
        look = overlay.observe

        async def counted() -> Any:
            looks.append(0)
            return await look()

        overlay.observe = counted
        scene.worker.update_tables(table_update(1, "t1", "t2"))
        await scene.worker.reconcile_now()
        assert not (await look())[network].plugs
        assert len(looks) < 5

    run_scenario(scenario)


def table_update(seq: int, *serving: str) -> NetworkUpdates:
    return NetworkUpdates(seq=seq, full=True, deltas=(compute_delta(None, table(*serving)),))


def test_failing_sandbox_does_not_block_others():
    async def scenario(scene: ReconcilerRig) -> None:
        scene.balancer.refused = "/ns/t1"
        scene.worker.update_tables(table_update(1, "t1", "t2"))
        await asyncio.sleep(5)
        assert {scene.kernel.pick_backend("/ns/t2", "10.0.1.50") for _ in range(2)} == {
            "10.0.1.1",
            "10.0.1.2",
        }
        assert scene.kernel.pick_backend("/ns/t1", "10.0.1.50") is None
        assert (scene.worker.is_ready("t1"), scene.worker.is_ready("t2")) == (False, True)
        assert scene.applied == [], "what is not carried out is not acknowledged"
        scene.balancer.refused = ""
        await asyncio.sleep(4 * VERIFY_INTERVAL)
        assert scene.worker.is_ready("t1")
        assert set(scene.applied) == {1}

    run_scenario(scenario)


def test_interrupted_pass_is_repaired():
    """The interrupted pass mutated the state that was cached as converged."""
    loop = SimLoop()

    async def scenario() -> None:
        scene, here = ReconcilerRig(loop), table("t1")
        away = msgspec.structs.replace(
            here.endpoints[0],
            id="t6",
            node_id="n2",
            vtep="192.0.2.2",
            mac="02:00:00:00:00:06",
            addresses=("10.0.1.6",),
        )
        more = msgspec.structs.replace(table("t1", "t2"), endpoints=(*table("t1", "t2").endpoints, away))
        working = asyncio.ensure_future(scene.worker.run())
        scene.worker.update_tables(table_update(1, "t1"))
        await asyncio.sleep(1)
        scene.balancer.broken = True
        scene.worker.update_tables(NetworkUpdates(seq=2, full=True, deltas=(compute_delta(None, more),)))
        await asyncio.wait({working}, timeout=5)
        assert working.exception() is not None
        scene.balancer.broken = False
        scene.worker.update_tables(table_update(3, "t1"))
        working = asyncio.ensure_future(scene.worker.run())
        await asyncio.sleep(30)
        assert (await scene.ports.overlay.observe())[here.id].neighbours == {}
        working.cancel()

    loop.run(scenario())


def test_sandboxes_are_programmed_concurrently():
    async def scenario(scene: ReconcilerRig) -> None:
        scene.worker.update_tables(table_update(1, "t1"))
        await asyncio.sleep(2)
        scene.kernel.latency = (1.0, 1.0)
        scene.worker.update_tables(table_update(2, "t1", "t2"))
        await asyncio.sleep(3)  # each takes two seconds
        assert {scene.kernel.pick_backend(path, "10.0.1.50") for path in PATHS.values()} == {"10.0.1.1"}
        assert {scene.kernel.pick_backend(path, "10.0.1.50") for path in PATHS.values()} == {"10.0.1.2"}
        assert scene.applied[-1] == 2

    run_scenario(scenario)


def test_flushed_rules_are_repaired_and_stale_seq_is_not_acknowledged():
    async def scenario(scene: ReconcilerRig) -> None:
        scene.worker.update_tables(table_update(7, "t1"))
        await asyncio.sleep(2)
        assert scene.applied[-1] == 7
        scene.kernel.flush("/ns/t1")
        assert scene.kernel.pick_backend("/ns/t1", "10.0.1.50") is None
        await asyncio.sleep(2)
        assert scene.kernel.pick_backend("/ns/t1", "10.0.1.50") == "10.0.1.1"
        scene.worker.begin_session(b"key")
        scene.applied.clear()
        await asyncio.sleep(3)
        assert scene.applied == []

    run_scenario(scenario)


def test_a_rollout_has_fewer_drift_checks_and_still_repairs() -> None:
    async def scenario(scene: ReconcilerRig) -> None:
        scene.worker.update_tables(table_update(1, "t1"))
        await asyncio.sleep(2)
        with patch.object(scene.worker._rules, "verify", wraps=scene.worker._rules.verify) as checks:
            scene.kernel.flush("/ns/t1")
            for seq in range(2, 11):
                scene.worker.update_tables(NetworkUpdates(seq=seq, full=False, deltas=()))
                await asyncio.sleep(0.73)
        assert checks.call_count == 1
        assert scene.kernel.pick_backend("/ns/t1", "10.0.1.50") == "10.0.1.1"

    run_scenario(scenario)


def test_reconcile_now_repairs_and_records_drift():
    async def scenario(scene: ReconcilerRig) -> None:
        scene.worker.update_tables(table_update(1, "t1", "t2"))
        await asyncio.sleep(2)
        assert scene.worker.drift.recent() == ()
        scene.kernel.flush("/ns/t1")
        started = asyncio.get_running_loop().time()
        await scene.worker.reconcile_now()
        assert asyncio.get_running_loop().time() - started < 0.5
        assert [item.what for item in scene.worker.drift.recent()] == [
            "the load balancer in /ns/t1 was modified externally"
        ]
        assert scene.worker.is_ready("t1")
        await asyncio.sleep(700)
        assert scene.worker.drift.recent() == ()

    run_scenario(scenario)


def test_exiting_container_is_not_drift():
    async def scenario(scene: ReconcilerRig) -> None:
        scene.worker.update_tables(table_update(1, "t1", "t2"))
        await asyncio.sleep(2)
        scene.kernel.flush("/ns/t1")
        scene.balancer.refused = "/ns/t1"
        await asyncio.sleep(2)
        assert scene.worker.problems
        assert scene.worker.drift.recent() == ()

    run_scenario(scenario)


@pytest.mark.parametrize("setter", ["set_lost_peers", "set_cut_off_peers"])
def test_backends_on_lost_peers_are_excluded_and_restored(setter):
    async def scenario(scene: ReconcilerRig) -> None:
        whole = table("t1", "t2")
        away = msgspec.structs.replace(whole.endpoints[1], node_id="n2", vtep="192.0.2.2")
        whole = msgspec.structs.replace(whole, endpoints=(whole.endpoints[0], away))
        scene.worker.update_tables(NetworkUpdates(seq=1, full=True, deltas=(compute_delta(None, whole),)))
        await asyncio.sleep(2)

        def backends() -> tuple[str, ...]:
            return tuple(sorted(scene.worker.current_state().programmed["/ns/t1"].services[0].backends))

        assert backends() == ("10.0.1.1", "10.0.1.2")
        getattr(scene.worker, setter)(frozenset({"192.0.2.2"}))
        await asyncio.sleep(0.5)
        assert backends() == ("10.0.1.1",)
        # The table that is reported and saved is still the leader's.
        assert scene.worker.tables[whole.id] == whole
        getattr(scene.worker, setter)(frozenset())
        await asyncio.sleep(0.5)
        assert backends() == ("10.0.1.1", "10.0.1.2")

    run_scenario(scenario)


def remote_endpoint(number: int) -> Endpoint:
    """Return an endpoint of the service on another node."""
    return Endpoint(
        id=f"far{number}", name=f"web.{number}", service_id="s", slot=str(number), node_id="n2", vtep="192.0.2.2",
        mac=f"02:00:00:00:01:{number:02x}", addresses=(f"10.0.1.{number}",), serving=True,
    )  # fmt: skip


def test_burst_of_remote_tasks_is_throttled():
    """Reprogramming every sandbox for each of a hundred new tasks would take minutes."""

    async def scenario(scene: ReconcilerRig) -> None:
        scene.worker.update_tables(table_update(1, "t1", "t2"))
        await scene.worker.reconcile_now()
        scene.balancer.seconds, scene.balancer.changes = 0.4, 0
        here, ends = table("t1", "t2"), [remote_endpoint(number) for number in range(101, 181)]

        def now(count: int, *serving: str) -> None:
            more = msgspec.structs.replace(here, endpoints=(*table(*serving).endpoints, *ends[:count]))
            scene.worker.update_tables(
                NetworkUpdates(seq=1 + count, full=True, deltas=(compute_delta(None, more),))
            )

        for count in range(1, 81):
            now(count, "t1", "t2")
            await asyncio.sleep(0.5)
            assert scene.worker.is_ready("t1"), "it reaches the service all the time"
        assert scene.balancer.changes <= 2 * 40 * 0.25 / 0.4 + 2
        assert scene.applied[-1] >= 79, "nobody waits for what may wait"
        await asyncio.sleep(6)
        assert {scene.kernel.pick_backend("/ns/t1", "10.0.1.50") for _ in range(82)} >= {
            "10.0.1.101",
            "10.0.1.180",
        }
        now(79, "t1", "t2")
        now(80, "t1", "t2")
        now(80, "t2")
        await asyncio.sleep(1)
        assert "10.0.1.1" not in {scene.kernel.pick_backend("/ns/t2", "10.0.1.50") for _ in range(82)}

    run_scenario(scenario)


def with_started_services(count: int, *serving: str) -> NetworkUpdates:
    """Return an update with 40 more services, of which the first `count` have a task."""
    here = table(*serving)
    services = [ServiceEntry(id=f"s{n}", name=f"s{n}", vips=(f"10.0.1.{200 + n}",)) for n in range(1, 41)]
    ends = [
        msgspec.structs.replace(remote_endpoint(100 + n), service_id=f"s{n}") for n in range(1, count + 1)
    ]
    more = msgspec.structs.replace(
        here, endpoints=(*here.endpoints, *ends), services=(*here.services, *services)
    )
    return NetworkUpdates(seq=100 + count, full=True, deltas=(compute_delta(None, more),))


def test_burst_of_first_backends_is_coalesced_and_not_acknowledged_early():
    async def scenario(scene: ReconcilerRig) -> None:
        scene.worker.update_tables(with_started_services(0, "t1"))
        await scene.worker.reconcile_now()
        scene.balancer.seconds, scene.balancer.changes = 0.1, 0
        for count in range(1, 41):
            scene.worker.update_tables(with_started_services(count, "t1"))
            await asyncio.sleep(0.15)
            acknowledged = scene.applied[-1] - 100
            assert acknowledged >= max(1, count - 8), "the first of a burst does not wait"
            assert scene.kernel.pick_backend("/ns/t2", f"10.0.1.{200 + acknowledged}")
            assert scene.worker.is_ready("t2")
        await asyncio.sleep(1)
        assert scene.applied[-1] == 140
        assert scene.balancer.changes <= 2 * 8

    run_scenario(scenario)


def test_removal_during_a_burst_is_applied_and_acknowledged_at_once():
    async def scenario(scene: ReconcilerRig) -> None:
        scene.worker.update_tables(with_started_services(0, "t1"))
        await scene.worker.reconcile_now()
        scene.balancer.seconds = 0.1
        for update in (
            with_started_services(1, "t1"),
            with_started_services(2, "t1"),
            with_started_services(3),
        ):
            scene.worker.update_tables(update)
            await asyncio.sleep(0.15)
        assert 102 not in scene.applied
        assert scene.applied[-1] == 103
        assert not scene.kernel.pick_backend("/ns/t2", "10.0.1.50")

    run_scenario(scenario)


def test_idle_reconciler_sleeps():
    """The throttle's idle period must not be used as the time until the next pass."""

    async def scenario(scene: ReconcilerRig) -> None:
        loop, state, turns = asyncio.get_running_loop(), scene.worker.current_state, 0
        assert isinstance(loop, SimLoop)

        def slow() -> NetworkState:
            nonlocal turns
            turns += 1
            loop.now += 0.001  # planning takes time too
            return state()

        scene.worker.current_state = slow
        scene.worker.update_tables(table_update(1, "t1", "t2"))
        await scene.worker.reconcile_now()
        turns = 0
        await asyncio.sleep(10)
        assert turns <= 2 * 10 / VERIFY_INTERVAL
        scene.balancer.refused, scene.balancer.changes = "/ns/t1", 0
        scene.worker.update_tables(table_update(2, "t1"))
        await asyncio.sleep(10)
        assert scene.balancer.changes <= 10 / VERIFY_INTERVAL + 2, (
            "what the kernel refuses is tried now and then"
        )

    run_scenario(scenario)


def test_continuous_updates_do_not_starve_loop():
    """Updates arrive faster than they are applied. Acknowledgements and `reconcile_now` must still
    complete.
    """

    async def scenario(scene: ReconcilerRig) -> None:
        calm = msgspec.structs.replace(table("t2"), endpoints=table("t2").endpoints[1:])
        ends = (table("t1").endpoints[0], *(remote_endpoint(number) for number in range(101, 200)))
        busy = msgspec.structs.replace(calm, id="b" * 25, name="busy", vni=4098, endpoints=ends[:1])
        calm_more = msgspec.structs.replace(calm, endpoints=(*calm.endpoints, remote_endpoint(100)))

        def tell(seq: int, *tables: NetworkTable) -> None:
            scene.worker.update_tables(
                NetworkUpdates(seq=seq, full=True, deltas=tuple(compute_delta(None, item) for item in tables))
            )

        def replaced(number: int) -> NetworkTable:
            return msgspec.structs.replace(busy, endpoints=(ends[0], ends[number]))

        tell(1, calm, replaced(1))
        await scene.worker.reconcile_now()
        scene.balancer.seconds = 0.15
        for seq in range(2, 92):
            tell(seq, calm if seq < 10 else calm_more, replaced(seq))
            await asyncio.sleep(0.1)
            if seq == 50:
                await asyncio.wait_for(scene.worker.reconcile_now(), 2)
        assert {scene.kernel.pick_backend("/ns/t2", "10.0.1.50") for _ in range(2)} == {
            "10.0.1.2",
            "10.0.1.100",
        }
        assert scene.applied[-1] > 80

    run_scenario(scenario)


def test_tables_are_not_acknowledged_before_first_listing():
    """Otherwise, after a restart, the leader would stop a task that unchecked load balancers still use."""

    async def scenario(scene: ReconcilerRig) -> None:
        scene.unknown = True
        scene.worker.update_tables(table_update(1, "t1"))
        await asyncio.sleep(5)
        assert scene.applied == []
        scene.unknown = False
        scene.worker.changed()
        await asyncio.sleep(1)
        assert set(scene.applied) == {1}
        assert scene.kernel.pick_backend("/ns/t1", "10.0.1.50") == "10.0.1.1"

    run_scenario(scenario)


def test_query_between_tables_and_tasks_does_not_hide_custom_dns():
    async def scenario(scene: ReconcilerRig) -> None:
        def asked(who: str) -> DnsAnswer:
            return scene.worker.resolve(DnsQuery("n" * 25, who, "db.example", "A"))

        scene.worker.update_tables(table_update(1, "t1", "t2"))
        asked("10.0.1.1")
        new = AssignedTask(
            id="t2", service_id="s", service_name="web", slot=2, node_id="n1", endpoint="{}", desired=TaskState.RUNNING,
            template='{"ContainerSpec": {"Image": "x", "DNSConfig": {"Nameservers": ["10.9.9.9"]}}}',
        )  # fmt: skip
        scene.state.tasks["t2"] = adopt(new, None)
        scene.worker.tasks_changed()
        assert asked("10.0.1.2").upstream == ("10.9.9.9",)

    run_scenario(scenario)


def test_drift_checks_leave_most_of_a_slow_machine_to_the_engine() -> None:
    async def scenario(scene: ReconcilerRig) -> None:
        spent = 0.0

        def slowed(check, seconds):
            async def run(*args):
                nonlocal spent
                spent += seconds
                await asyncio.sleep(seconds)
                return await check(*args)

            return run

        scene.worker.update_tables(table_update(1, "t1", "t2"))
        await scene.worker.reconcile_now()
        scene.worker.links.refresh = slowed(scene.worker.links.refresh, 1.0)
        scene.worker._rules.verify = slowed(scene.worker._rules.verify, 0.2)
        await asyncio.sleep(300)
        assert 10 < spent < 30

    run_scenario(scenario)
