"""A manager's status and recovery between daemon startup and the start of its manager."""

import pytest

from swarmpy.model.errors import Unavailable
from swarmpy.node.member import ClusterMember
from tests.node.cluster_harness import ClusterHarness


def test_starting_manager_reports_manager_role_and_needs_force_to_leave(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    place = ClusterHarness(managers=3)

    async def scenario() -> None:
        await place.until(lambda: not place.box("m3").is_leader())
        box = place.box("m3")
        box.kill()

        async def never(self: ClusterMember, **_: object) -> None:
            await place.stage.loop.create_future()

        with monkeypatch.context() as slow:
            slow.setattr(ClusterMember, "_start_manager", never)
            box.start()
            await place.until(lambda: "node" in box.program_state and place.view("m3").state == "active")
            node = place.node("m3")
            assert node.control is None
            assert node.view().is_manager
            with pytest.raises(Unavailable, match="participating as a manager"):
                await node.leave()

    place.run(scenario)


def test_agent_start_is_retried_after_transient_kernel_error() -> None:
    """A transient error at daemon startup must not leave the node out of the cluster."""
    place = ClusterHarness(managers=3)

    async def scenario() -> None:
        await place.until(lambda: not place.box("m3").is_leader())
        box = place.box("m3")
        box.kill()
        box.kernel.stack.failure_rate = 1.0
        box.start()
        await place.until(lambda: "node" in box.program_state and place.view("m3").state == "error")
        assert "No buffer space" in place.view("m3").error
        box.kernel.stack.failure_rate = 0.0
        await place.until(
            lambda: place.view("m3").state == "active" and place.node("m3")._member._agent.connected
        )

    place.run(scenario)


def off_for_three_months(place: ClusterHarness, *names: str) -> None:
    """Keep the nodes off until their 90-day certificates have expired."""
    for name in names:
        place.box(name).kill()
        place.box(name).clock.jump(91 * 24 * 3600 * 10**9)


def test_single_manager_renews_expired_certificate() -> None:
    """It is the leader and has the CA key, so it needs no RPC, which would require a valid certificate."""
    place = ClusterHarness()

    async def scenario() -> None:
        await place.serve(1)
        before = place.running()
        off_for_three_months(place, "m1")
        place.box("m1").start()
        await place.until(lambda: "node" in place.box("m1").program_state and place.node("m1")._member, 60)
        await place.until(lambda: place.node("m1")._member._agent.connected, timeout=60)
        assert place.view("m1").error == ""
        await place.serve(2, "2")
        assert before.items() <= place.running().items()

    place.run(scenario)


def test_expired_certificate_is_reported() -> None:
    place = ClusterHarness(managers=1, workers=1)

    async def scenario() -> None:
        await place.serve(2)
        off_for_three_months(place, "w1")
        place.box("w1").start()
        await place.until(lambda: place.box("w1").program_state.get("joined"), 60)
        assert "expired" in place.view("w1").error
        assert "join again" in place.view("w1").error

    place.run(scenario)
