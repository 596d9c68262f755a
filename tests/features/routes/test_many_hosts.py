"""A service with a domain for each of 1,000 customers."""

import pytest
from msgspec.structs import replace

from swarmpy.features.routes.adapter.proxy.config import Renderer
from swarmpy.features.routes.plan import certificates, orders
from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.model import text_cache
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels.routes import OPTIONS, Route, parse
from swarmpy.model.routes import by_backend
from swarmpy.plan.http_routes.expectations import expected_answers
from swarmpy.plan.levels import FEATURE_LEVEL, PREVIOUS_LEVEL
from swarmpy.plan.orchestrator.probes import proven_routes
from swarmpy.state.changes import Put
from tests.features.routes.certificate_harness import HOST, Routed
from tests.features.routes.plan_harness import Cluster


def label(count):
    return ";".join(f"c{999 - number:03}.test,port=80" for number in range(count))


def at_level(cluster, level=FEATURE_LEVEL):
    cluster.put(Put(replace(cluster.state.cluster, feature_level=level)))
    return cluster


def test_further_hosts_change_no_task_and_need_no_reload():
    cluster, seen = at_level(Cluster()), set()
    for count in (1, 2, 101, 1000):
        cluster.deploy("web", label(count), replicas=2)
        cluster.settle()
        config = proxy_config(cluster.table(), None)
        assert [len(one.routes) for one in config.backends] == [count]
        rendered = Renderer("/d").render(config, {"*": "/d/default"}, "", ipv6=False)
        seen.add((rendered.generation, *sorted(task.id for task in cluster.tasks())))
    assert len(seen) == 1


def test_an_update_probes_one_of_the_hosts():
    cluster = at_level(Cluster())
    cluster.deploy("web", label(1000))
    cluster.settle()
    [task] = cluster.tasks()
    cluster.put(Put(replace(task, status=replace(task.status, answers=(("c999.test", 200),)))))
    service = cluster.state.services["web"]
    assert [route.host for route in proven_routes(cluster.state, service)] == ["c999.test"]
    assert list(dict(expected_answers(cluster.state, service, task))) == ["c999.test"]


def test_more_than_100_routes_wait_for_the_gate():
    cluster = at_level(Cluster(), PREVIOUS_LEVEL)
    with pytest.raises(FailedPrecondition, match="more than 100 routes need swarmpy"):
        cluster.deploy("web", label(101))


def test_routes_that_differ_in_any_other_option_do_not_share_a_backend():
    fields = {key.replace("-", "_") for key in OPTIONS} - {"host", "tls", "after"}
    for name in fields:
        assert len(by_backend([Route("a.test"), Route("b.test")._replace(**{name: "other"})])) == 2, name
    apart = "a.test;b.test,tls=off;*.c.test;*;d.test,max-requests=1;e.test,max-requests=1"
    assert len(by_backend(parse(apart))) == 6
    assert len(by_backend(parse("a.test;b.test,tls=internal;c.test,tls=secret:c;d.test,after=old"))) == 1


def test_names_whose_orders_fail_leave_jobs_and_orders_to_the_others():
    broken = [f"c{number}.test" for number in range(100)]
    cluster = at_level(Routed(";".join(broken)))
    start = cluster.now
    while cluster.now < start + 2 * orders.HOUR:
        steps, wake_at = orders.plan(cluster.now, cluster.state)
        for item in (step.certificate for step in steps):
            if orders.allowed_time(cluster.now, cluster.state, item) <= cluster.now:
                cluster.record(
                    orders.failed(cluster.now, cluster.state, orders.ordering(cluster.now, item), "no")
                )
        cluster.now = cluster.now if steps else min(wake_at, start + 2 * orders.HOUR)
    cluster.route(";".join([*broken, HOST]))
    cluster.record(cluster.item())
    assert orders.allowed_time(cluster.now, cluster.state, cluster.item()) <= cluster.now
    needed = certificates.needed(cluster.state)
    queues = [orders.next_step(cluster.now, cluster.state, needed[host]).queue for host in (HOST, broken[0])]
    assert queues == ["remote", "failing"]


def test_the_cache_of_specs_is_bounded_by_their_size(monkeypatch):
    monkeypatch.setattr(text_cache, "MAX_CHARACTERS", 10)
    calls = []
    cached = text_cache.text_cache(calls.append)
    for text in ("aaaa", "bbbb", "aaaa", "cccc", "cccc", "aaaa"):
        cached(text)
    assert calls == ["aaaa", "bbbb", "cccc", "aaaa"]
