"""A route hides its dotfiles unless it says otherwise, whichever release runs its proxy."""

import pytest
from msgspec.structs import replace

from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.manager.dispatcher.table_cache import TableCache
from swarmpy.model import commands as c
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.labels.private_files import LABEL
from swarmpy.plan.levels import FEATURE_LEVEL, PREVIOUS_LEVEL
from swarmpy.state.changes import Put
from tests.features.routes.plan_harness import Cluster
from tests.plan.harness import spec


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


def test_private_files_are_hidden_while_a_task_may_have_them_or_until_they_are_allowed():
    def deploy(image, names):
        labels = {ROUTES_LABEL: "web.test,port=80", LABEL: names}
        text = spec("web", 1, Labels=labels, TaskTemplate={"ContainerSpec": {"Image": image}})
        if old := stage.state.services.get("web"):
            stage.submit(c.UpdateService(service="web", version=old.version, spec=text))
        else:
            stage.submit(c.CreateService(id="web", spec=text))

    def hidden():
        [backend] = proxy_config(cache.get(stage.ingress), None).backends
        return backend.private_files

    stage = Cluster()
    cache = TableCache(lambda: stage.state)
    stage.put(Put(replace(stage.state.cluster, feature_level=PREVIOUS_LEVEL)))
    deploy("app:1", "prod.env,key,' if")
    stage.settle()
    assert hidden() == ()
    stage.put(Put(replace(stage.state.cluster, feature_level=FEATURE_LEVEL)))
    assert hidden() == ("key", "prod.env")
    stage.submit(c.SetChoices(name="web", choices=("public-file=key",)))
    assert hidden() == ("prod.env",)
    deploy("app:2", "")
    assert hidden() == ("prod.env",)
    for _ in range(5):
        stage.advance(10)
        stage.settle()
    assert hidden() == ()
