"""A route that is stored with a followed stack needs managers that can read its options."""

import pytest

from swarmpy.model.commands import FollowStack
from swarmpy.model.objects import FollowSettings, GitRepository
from tests.features.rules import RULES


@pytest.mark.parametrize(
    ("option", "level"),
    [("compress=true", 5), ("max-requests=2", 6), ("deny=192.0.2.1", 6), ("after=old_web", 6)],
)
def test_a_stored_route_needs_the_level_of_its_options(option, level):
    settings = FollowSettings(branch="main", routes={"web": f"shop.test,{option}"})
    command = FollowStack(stack="shop", repository=GitRepository(url="git.test:shop"), settings=settings)
    assert max(gate.level for gate in RULES.table.find(command).features_of(command)) == level
