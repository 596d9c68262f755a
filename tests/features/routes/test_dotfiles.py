"""A route hides its dotfiles unless it says otherwise, whichever release runs its proxy."""

import pytest
from msgspec.structs import replace

from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.plan.levels import FEATURE_LEVEL, PREVIOUS_LEVEL
from swarmpy.state.changes import Put
from tests.features.routes.plan_harness import Cluster


@pytest.mark.parametrize("level", [PREVIOUS_LEVEL, FEATURE_LEVEL])
def test_only_a_route_with_the_option_serves_them(level):
    stage = Cluster()
    stage.put(Put(replace(stage.state.cluster, feature_level=level)))
    stage.deploy("web", "web.test,port=80;git.test,port=80,dotfiles=true")
    backends = proxy_config(stage.table(), None).backends
    assert {one.route.host: one.route.dotfiles for one in backends} == {"web.test": False, "git.test": True}
    assert [entry.hides_dotfiles for entry in stage.table().services] == [True]


def test_a_leader_of_the_previous_release_is_told_to_hide_them():
    stage = Cluster()
    stage.put(Put(replace(stage.state.cluster, feature_level=PREVIOUS_LEVEL)))
    for routes in ("", "web.test,port=80"):  # created, and updated
        stage.deploy("web", routes)
        assert stage.state.services["web"].hides_dotfiles
