"""After a return and a failed release, `status` prints two rollbacks. Each promises its own rows."""

import pytest

from swarmpy.features.status.api import render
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
        known = len(owner._ways_back)
        await owner._release_once(shop, {"job": BAD_JOB})
        for way in owner._ways_back[known:]:
            await owner._follow(way)
            self.followed.append(way)


def run(patches=()):
    scenario = FailureAfterReturn()
    with simulated_clients(), patched([*SHORTCUTS, *patches]):
        outcome = scenario.run()
    return outcome.violation, scenario.followed


def test_the_undo_of_the_return_and_that_of_the_failure_give_their_own_rows():
    violation, followed = run()
    assert violation is None
    commands = {way.source: way.command for way in followed}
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
