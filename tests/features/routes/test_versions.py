"""Which versions a node's proxy is told about, from the start of an update to its end."""

import pytest
from msgspec.structs import replace

from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.state.changes import Put
from tests.plan.canary.split_harness import Split
from tests.plan.orchestrator.routed_site import ROUTE, Site


def backend(site):
    return proxy_config(site.table(), None).backends[0]


def test_versions_are_known_before_the_new_one_serves_and_until_the_old_one_stops():
    site = Site()
    assert backend(site).versions == ()
    site.release("app:2")
    starting = backend(site)
    assert (len(starting.versions), len(starting.servers), starting.standby) == (2, 1, ())
    site.start(site.newest())
    monitored = backend(site)
    assert (monitored.versions, monitored.standby) == (starting.versions, starting.servers)
    assert {one.version for one in monitored.servers + monitored.standby} == set(starting.versions)
    site.advance(5)
    assert not any(one.version or one.standby for one in site.table().endpoints)


def test_a_standby_task_keeps_its_own_port():
    site = Site()
    site.routes = "shop.test,port=81"
    site.release("app:2")
    site.start(site.newest())
    assert [one.port for one in backend(site).servers + backend(site).standby] == [81, 80]


def test_scaling_and_moving_make_no_version():
    site = Site()
    site.replicas = 2
    site.release("app:1")
    site.start(site.newest())
    site.set_node("a", availability="drain")
    site.start(site.newest())
    assert not any(one.version or one.standby for one in site.table().endpoints)


def test_a_sticky_route_has_no_standby_server():
    site = Site(routes=f"{ROUTE},sticky=true")
    site.release("app:2")
    site.start(site.newest())
    assert (backend(site).versions, backend(site).standby) == ((), ())


@pytest.mark.parametrize(("percent", "count"), [(10, 2), (0, 0)])
def test_a_canary_is_a_version_unless_it_gets_only_previews(percent, count):
    split = Split(percent)
    template = split.canary.template.replace('"web"', '"web:2"')
    split.state = split.state.with_changes([Put(replace(split.canary, template=template))])
    assert (len(backend(split).versions), backend(split).share) == (count, percent)
