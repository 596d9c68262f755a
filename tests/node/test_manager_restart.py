"""A manager that is not back at its post yet is a manager all the same, for whoever asks its daemon.

What belongs here: what a node says of itself between its daemon's start and its manager's. What does not:
managers that cannot come back (test_broken_log.py).
"""

from __future__ import annotations

import pytest

from swarmpy.model.errors import Unavailable
from swarmpy.node.member import ClusterMember
from tests.node.test_broken_log import Site as Place


def test_a_manager_that_is_just_starting_neither_passes_for_a_worker_nor_leaves_unasked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    place = Place(managers=3)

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


def test_a_kernel_that_refuses_for_a_moment_costs_no_node_its_place() -> None:
    """A daemon that was started then said that it could not take up its place, and never tried again."""
    place = Place(managers=3)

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


def off_for_three_months(place: Place, *names: str) -> None:
    """Certificates are made for 90 days."""
    for name in names:
        place.box(name).kill()
        place.box(name).clock.jump(91 * 24 * 3600 * 10**9)


def test_a_lone_manager_whose_certificate_expired_while_it_was_off_renews_it_by_itself() -> None:
    """It leads, and has the key; but it asked for a certificate by a wire that it needs one for."""
    place = Place()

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


def test_a_node_whose_certificate_expired_says_so() -> None:
    place = Place(managers=1, workers=1)

    async def scenario() -> None:
        await place.serve(2)
        off_for_three_months(place, "w1")
        place.box("w1").start()
        await place.until(lambda: place.box("w1").program_state.get("joined"), 60)
        assert "expired" in place.view("w1").error
        assert "join again" in place.view("w1").error

    place.run(scenario)
