"""Tasks of one image share its pulls, and none depends on another one's luck."""

from __future__ import annotations

from swarmpy.agent.tasks.images import PULLS
from swarmpy.ports import EngineError
from tests.agent.rig import Rig, task

KEYS = [f"t{number:02}" for number in range(20)]


def test_many_replicas_ask_the_registry_a_few_times_and_a_later_one_asks_again() -> None:
    rig = Rig()

    async def scenario() -> None:
        await rig.boot()
        await rig.leader.assign(*map(task, KEYS))
        await rig.until(lambda: rig.running() == set(KEYS))
        assert len(rig.pulls) == PULLS
        await rig.leader.assign(task("later"))
        await rig.reaches("later", "running")
        assert len(rig.pulls) == PULLS + 1

    rig.run(scenario)


def test_each_credential_is_shown_to_the_registry() -> None:
    rig = Rig()

    async def scenario() -> None:
        await rig.boot()
        await rig.leader.assign(*(task(key, auth=key) for key in KEYS))
        await rig.until(lambda: rig.running() == set(KEYS))
        assert sorted(auth for _, auth in rig.pulls) == KEYS

    rig.run(scenario)


def test_a_pull_that_fails_rejects_only_who_made_it() -> None:
    rig = Rig()
    rig.before = lambda name: (
        EngineError("too many requests") if name == "pull" and len(rig.pulls) <= 2 else None
    )

    async def scenario() -> None:
        await rig.boot()
        await rig.leader.assign(*map(task, KEYS))
        await rig.until(lambda: rig.running() == set(KEYS[2:]))
        assert [rig.leader.state(key) for key in KEYS[:2]] == ["rejected", "rejected"]

    rig.run(scenario)


def test_the_others_get_the_image_where_who_pulls_it_is_removed() -> None:
    rig = Rig()

    async def scenario() -> None:
        await rig.boot()
        await rig.leader.assign(*map(task, KEYS))
        await rig.until(lambda: rig.under_way.get("pull"))
        await rig.leader.drop(*KEYS[:5])
        await rig.until(lambda: rig.running() == set(KEYS[5:]))

    rig.run(scenario)
