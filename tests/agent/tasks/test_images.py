"""Tasks with the same image share pulls, but not failures."""

import pytest

from swarmpy.agent.tasks.images import MAX_CONCURRENT_PULLS
from swarmpy.ports import DownloadError, EngineError
from tests.agent.rig import AgentRig, make_task

KEYS = [f"t{number:02}" for number in range(20)]


def test_replicas_share_pulls_and_later_task_pulls_again() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await rig.boot()
        await rig.leader.assign(*map(make_task, KEYS))
        await rig.wait_until(lambda: rig.running() == set(KEYS))
        assert len(rig.pulls) == MAX_CONCURRENT_PULLS
        await rig.leader.assign(make_task("later"))
        await rig.wait_for_state("later", "running")
        assert len(rig.pulls) == MAX_CONCURRENT_PULLS + 1

    rig.run(scenario)


def test_pulls_are_not_shared_across_credentials() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await rig.boot()
        await rig.leader.assign(*(make_task(key, auth=key) for key in KEYS))
        await rig.wait_until(lambda: rig.running() == set(KEYS))
        assert sorted(auth for _, auth in rig.pulls) == KEYS

    rig.run(scenario)


def test_failed_pull_rejects_only_its_task() -> None:
    rig = AgentRig()
    rig.before_call = lambda name: (
        EngineError("too many requests") if name == "pull" and len(rig.pulls) <= 2 else None
    )

    async def scenario() -> None:
        await rig.boot()
        await rig.leader.assign(*map(make_task, KEYS))
        await rig.wait_until(lambda: rig.running() == set(KEYS[2:]))
        assert [rig.leader.state(key) for key in KEYS[:2]] == ["rejected", "rejected"]

    rig.run(scenario)


def test_cancelled_pull_does_not_block_other_tasks() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await rig.boot()
        await rig.leader.assign(*map(make_task, KEYS))
        await rig.wait_until(lambda: rig.in_flight.get("pull"))
        await rig.leader.unassign(*KEYS[:5])
        await rig.wait_until(lambda: rig.running() == set(KEYS[5:]))

    rig.run(scenario)


@pytest.mark.parametrize(
    ("error", "state"), [(EngineError("no such host"), "running"), (DownloadError("disk full"), "rejected")]
)
def test_a_local_image_stands_in_only_if_no_registry_offers_one(error: EngineError, state: str) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await rig.boot()
        await rig.leader.assign(make_task("first"))
        await rig.wait_for_state("first", "running")
        rig.before_call = lambda name: error if name == "pull" else None
        await rig.leader.assign(make_task("second"))
        await rig.wait_until(lambda: rig.leader.state("second") in ("running", "rejected"))
        assert rig.leader.state("second") == state

    rig.run(scenario)
