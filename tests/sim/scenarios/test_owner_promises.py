"""After a return and a failed release, `status` prints two rollbacks. Each promises its own rows."""

import pytest

from swarmpy.features.status.api import render
from swarmpy.plan.releases import data
from swarmpy.plan.volumes.saved import return_command
from swarmpy.sim.fakes.terminal import simulated_clients
from swarmpy.sim.mutants.base import patched
from swarmpy.sim.scenarios.owner import SHORTCUTS, OwnerScenario
from swarmpy.sim.workloads.shops import BAD_JOB

pytestmark = pytest.mark.slow


class FailureAfterReturn(OwnerScenario):
    """Undoes a release, deploys one that fails, and follows each command that the failure has shown."""

    def __init__(self):
        super().__init__(0, 1, 0, (), None)
        self.followed = []

    async def main(self):
        self.sim.heal()
        await self._wait_for(self._missing_nodes)
        owner = self.owner
        shop = owner.shops[0]
        await owner.begin()
        await owner._release_once(shop, {})
        await owner._undo_releases(shop)
        known = len(owner._undo_commands)
        await owner._release_once(shop, {"job": BAD_JOB})
        for undo in owner._undo_commands[known:]:
            await owner._follow(undo)
            self.followed.append(undo)


class ReleaseAfterRestore(OwnerScenario):
    """Restores one service with its folder, perhaps releases a commit, and then undoes the restore."""

    def __init__(self, has_release):
        super().__init__(4, 1, 0, (), None)
        self._has_release = has_release
        self.followed = []

    async def main(self):
        self.sim.heal()
        await self._wait_for(self._missing_nodes)
        owner = self.owner
        shop = owner.shops[0]
        await owner.begin()
        await owner._release_once(shop, {})
        await owner._restore_with_folder(shop)
        undo = owner._undo_commands[-1]
        assert undo.contents.keys() == set(shop.volumes_of("web"))
        if self._has_release:
            await owner._release_once(shop, {})
        await owner._follow(undo)
        self.followed.append(undo)


def run(patches=(), scenario=None):
    scenario = scenario or FailureAfterReturn()
    with simulated_clients(), patched([*SHORTCUTS, *patches]):
        outcome = scenario.run()
    return outcome.violation, scenario.followed


def test_the_undo_of_the_return_and_that_of_the_failure_give_their_own_rows():
    violation, followed = run()
    assert violation is None
    commands = {undo.source: undo.command for undo in followed}
    assert commands["status"] != commands["a failed release"]


@pytest.mark.full
def test_an_undo_of_the_return_that_gives_other_rows_is_found():
    last_return = render.last_return

    def with_wrong_snapshot(now, state, stack):
        last = last_return(now, state, stack)
        if last:
            last["command"] = return_command(stack, last["returned_to"]["id"])
        return last

    violation, _ = run([(render, "last_return", with_wrong_snapshot)])
    assert violation.rule == "exact-rows"


def test_the_undo_of_a_service_restore_gives_only_its_rows_after_a_later_job():
    scenario = ReleaseAfterRestore(has_release=True)
    violation, [undo] = run(scenario=scenario)
    assert violation is None
    assert scenario.owner._undo_commands[-1].printed_at > undo.printed_at
    assert scenario.owner._undo_commands[-1].contents.keys() == undo.contents.keys()


@pytest.mark.full
def test_an_undo_of_a_service_restore_that_is_refused_without_a_later_job_is_found():
    patch = (data, "has_changed_other_data", lambda *_: True)
    violation, _ = run([patch], ReleaseAfterRestore(has_release=False))
    assert violation.rule == "way-back"
