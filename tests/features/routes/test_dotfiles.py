"""The upgrade changes no route: a service hides its dotfiles from its next update."""

import pytest
from msgspec.structs import replace

from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.model.errors import FailedPrecondition
from swarmpy.plan.levels import FEATURE_LEVEL, PREVIOUS_LEVEL
from swarmpy.state.changes import Put
from tests.features.routes.plan_harness import Cluster


def test_an_older_service_hides_them_once_it_is_updated():
    def served():
        backends = proxy_config(stage.table(), None).backends
        return {one.route.host for one in backends if not one.hides_dotfiles}

    stage = Cluster()
    stage.put(Put(replace(stage.state.cluster, feature_level=PREVIOUS_LEVEL)))
    stage.deploy("old", "old.test,port=80")
    with pytest.raises(FailedPrecondition, match="on every node"):
        stage.deploy("old", "old.test,port=80,dotfiles=true")
    stage.put(Put(replace(stage.state.cluster, feature_level=FEATURE_LEVEL)))
    stage.deploy("new", "new.test,port=80;git.test,port=80,dotfiles=true")
    assert served() == {"old.test", "git.test"}
    stage.deploy("old", "old.test,port=80")
    assert served() == {"git.test"}
