"""Routes: admission, their effect on tasks, and the way from a label to a node's proxy configuration."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.model import commands as c
from swarmpy.model.errors import ClusterError
from swarmpy.model.labels.routes import LABEL, Settings, parse
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.network.host_usage import HostPort, HostUsage
from swarmpy.model.specs import service_view
from swarmpy.model.specs.defaults import service_with_defaults
from swarmpy.plan.agent.network.local_tables import desired_mesh
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.lookup.routes import cluster_routes
from swarmpy.plan.network import tables
from swarmpy.plan.network.draining import GAP_REQUEST_TIMEOUT, REQUEST_TIMEOUT, request_timeout
from swarmpy.state.changes import Put
from tests.features.routes.plan_harness import Cluster, mounting, publishing
from tests.features.rules import RULES
from tests.plan.harness import make_node, spec


def test_only_the_first_and_the_last_route_replace_tasks():
    cluster, seen = Cluster(), []
    for routes in ("", "a.test", "b.test,port=81;c.test", ""):
        cluster.deploy("web", routes)
        cluster.settle(80)
        cluster.advance(5)
        (task,) = cluster.running("web")
        assert [one.network_id for one in task.networks] == [cluster.ingress] * bool(routes)
        assert (
            bool(tables.cluster_wide_networks(cluster.state)) == bool(cluster.table().routing) == bool(routes)
        )
        seen.append(task.id)
    assert (seen[1] == seen[2], len(set(seen))) == (True, 3)


def test_the_port_is_the_routes_or_the_only_exposed_one():
    cluster = Cluster()
    cluster.deploy("web", "a.test;a.test/x,port=81;b.test,redirect=a.test")
    cluster.settle(3000)
    assert cluster.ports() == {"a.test": [3000], "a.test/x": [81], "b.test": []}


def test_tasks_keep_their_port_until_an_update_replaces_them():
    cluster = Cluster()
    cluster.deploy("web", "a.test,port=80", 3)
    cluster.settle()
    cluster.deploy("web", "a.test,port=81", 3, image="app:2")
    assert cluster.ports() == {"a.test": [80, 80, 80]}  # the first slot waits for its pull
    for _ in range(4):
        cluster.settle()
        cluster.advance(10)
    assert cluster.ports() == {"a.test": [81, 81, 81]}
    cluster.deploy("web", "a.test,port=82", 3, image="app:2")
    assert cluster.ports() == {"a.test": [81, 81, 81]}, "no task has shown that it serves the new port"


def test_an_unclear_port_is_refused_if_running_tasks_show_it():
    cluster = Cluster()
    cluster.deploy("web")
    cluster.settle(80, 443)
    with pytest.raises(ClusterError, match=r"exposes several \(80, 443\).*a\.test,port=80"):
        cluster.deploy("web", "a.test")


@pytest.mark.parametrize(
    ("routes", "extra", "message"),
    [
        ("A.test/x/", {}, "already leads to service web"),
        ("a.test/y,tls=off", {}, "a host has one certificate"),
        ("a.test/{", {}, "not a path prefix"),
        ("", publishing(443), "port 443 cannot both serve routes and be published by service new"),
        ("", publishing(80, "host"), "port 80 cannot both"),
        ("b.test", {"Mode": {"ReplicatedJob": {}}}, r"\(--route\) cannot be used with mode"),
        ("b.test", {"template": {"Networks": [{"Target": "host"}]}}, "host, bridge or none"),
    ],
)
def test_conflicts_are_refused(routes, extra, message):
    cluster = Cluster()
    cluster.deploy("web", "a.test/x")
    with pytest.raises(ClusterError, match=message):
        cluster.deploy("new", routes, **extra)


def test_a_rollback_cannot_take_a_route_back_and_the_ingress_network_stays():
    cluster = Cluster()
    for name, routes in (("web", "a.test"), ("web", "b.test"), ("new", "a.test")):
        cluster.deploy(name, routes)
    web = cluster.state.services["web"]
    with pytest.raises(ClusterError, match="already leads to service new"):
        cluster.submit(
            c.UpdateService(service="web", version=web.version, spec=web.spec, rollback="previous")
        )
    with pytest.raises(ClusterError, match="depends on it"):
        cluster.submit(c.RemoveNetwork(network=cluster.ingress))


def test_routes_take_no_port_that_is_in_use():
    nginx = HostUsage(ports=(HostPort(443, 443, "tcp", owner="program nginx"),))
    cluster = Cluster(make_node("a", host=nginx))
    cluster.deploy("old", **publishing(80))
    with pytest.raises(ClusterError, match=r"port 80 .* service old"):
        cluster.deploy("web", "a.test")
    cluster.configure(http_port="81")
    with pytest.raises(ClusterError, match="port 443/tcp is used by program nginx on node a"):
        cluster.deploy("web", "a.test")
    cluster.configure(http_port="81", https_port="444")
    cluster.deploy("web", "a.test")
    assert [port.published for port in desired_mesh(cluster.table(), "node-a").ports] == [80, 81, 444]
    with pytest.raises(ClusterError, match=r"port 80 .* service old"):
        cluster.configure()
    with pytest.raises(ClusterError, match="not an address or network"):
        cluster.configure(trusted_proxies="cloudflare")


@pytest.mark.parametrize(
    "route",
    [
        "*",
        "a.test,health=/up",
        "a.test,protocol=https",
        "a.test,rate-limit=5/s,eject=false",
        "a.test,max-requests=4",
    ],
)
def test_every_option_reaches_the_proxies_and_the_tasks_node(route):
    cluster = Cluster()
    cluster.deploy("web", f"b.test;{route}")
    assert {one.route for one in proxy_config(cluster.table(), None).backends} == {*parse(f"b.test;{route}")}
    sent = build_assignment(cluster.tasks()[0], cluster.state.services["web"], cluster.state)
    assert sent.service_labels[LABEL] == f"b.test;{route}"


def test_changing_a_routes_limits_replaces_no_task():
    cluster = Cluster(make_node("a"))
    cluster.deploy("web", "a.test,port=80", 2)
    before = {(task.id, task.desired) for task in cluster.tasks()}
    cluster.deploy("web", "a.test,port=80,max-requests=4,deny=192.0.2.7", 2)
    assert {(task.id, task.desired) for task in cluster.tasks()} == before


def test_settings_reach_the_proxies():
    cluster = Cluster()
    cluster.configure(trusted_hops="2", max_header_size="128k")
    cluster.deploy("web", "a.test")
    assert proxy_config(cluster.table(), None).settings == Settings(trusted_hops=2, max_header_size=2**17)


def test_passing_on_the_forwarded_host_needs_trusted_proxies():
    cluster = Cluster()
    with pytest.raises(ClusterError, match="--route-trusted-proxies"):
        cluster.configure(forwarded_host="true")
    cluster.configure(forwarded_host="true", trusted_proxies="192.0.2.0/24")
    cluster.deploy("web", "a.test")
    assert proxy_config(cluster.table(), None).settings.forwarded_host


def test_a_proxy_knows_of_its_nodes_drain_and_of_lost_tasks():
    cluster = Cluster(make_node("a"), make_node("b"))
    cluster.deploy("web", "a.test,port=80")
    cluster.set_node("b", availability="drain")
    cluster.settle()
    table = cluster.table()
    assert [proxy_config(table, None, f"node-{name}").draining for name in "ab"] == [False, True]
    [task] = table.endpoints
    assert proxy_config(table, None, "node-b", frozenset({task.vtep})).lost == {task.addresses[0]}


def test_requests_are_held_and_the_drain_is_short_only_while_a_next_task_is_coming():
    cluster = Cluster()
    cluster.deploy("web", "a.test,port=80", 2)
    cluster.settle()
    for replicas, hold, wait in ((1, 30, REQUEST_TIMEOUT), (0, 0, REQUEST_TIMEOUT)):
        task = cluster.running("web")[0]
        cluster.deploy("web", "a.test,port=80", replicas)
        [backend] = proxy_config(cluster.table(), None).backends
        assert (backend.route.hold_timeout, request_timeout(cluster.state, task)) == (hold, wait)
    cluster.deploy("web", "a.test,port=80", 1)
    assert request_timeout(cluster.state, task) == GAP_REQUEST_TIMEOUT


@pytest.mark.parametrize("config", [None, {"Parallelism": 1}, {"Order": ""}])
@pytest.mark.parametrize("operation", ["update", "rollback", "restart", "drain"])
def test_a_single_replica_is_replaced_without_a_gap_by_default(operation, config):
    cluster = Cluster(make_node("a"), make_node("b"))
    configs = {"UpdateConfig": config, "RollbackConfig": config}
    for image in ("app:1", "app:2"):
        cluster.deploy("web", "a.test,port=80", image=image, **configs)
        cluster.run_agents()
        cluster.advance(10)
    [old], web, plan = cluster.running("web"), cluster.state.services["web"], cluster.planner

    def watching(now, state):
        assert cluster.ports()["a.test"]
        return plan(now, state)

    cluster.planner = watching
    if operation == "update":
        cluster.deploy("web", "a.test,port=80", image="app:3", **configs)
    elif operation == "rollback":
        cluster.submit(
            c.UpdateService(service="web", version=web.version, spec=web.spec, rollback="previous")
        )
    elif operation == "restart":
        cluster.submit(c.RestartService(service="web"))
    else:
        cluster.set_node(old.node_id.removeprefix("node-"), availability="drain")
    cluster.run_agents()
    cluster.advance(5)
    [new] = cluster.running("web")
    assert new.id != old.id


@pytest.mark.parametrize(
    ("fields", "order"),
    [
        ({}, "start-first"),
        ({"template": mounting(Type="tmpfs")}, "start-first"),
        ({"template": mounting(Type="volume")}, "start-first"),
        ({"template": mounting(Type="bind", Source="/data", ReadOnly=True)}, "start-first"),
        ({"template": mounting(Type="bind", Source="/data")}, "stop-first"),
        ({"template": mounting(Type="volume", Source="data")}, "stop-first"),
        ({"template": {"ContainerSpec": {"Labels": {"io.swarmpy.devices": "/dev/ttyUSB0"}}}}, "stop-first"),
        ({"template": {"ContainerSpec": {"Labels": {"io.swarmpy.privileged": "true"}}}}, "stop-first"),
        (publishing(81, "host"), "stop-first"),
        ({"Labels": {}}, "stop-first"),
        ({key: {"Order": "stop-first"} for key in ("UpdateConfig", "RollbackConfig")}, "stop-first"),
    ],
)
def test_the_default_order_is_the_one_that_inspect_shows(fields, order):
    text = spec("web", **{"Labels": {LABEL: "a.test"}} | fields)
    view, shown = service_view(text), service_with_defaults(json.loads(text))
    assert view.update.order == view.rollback.order == order
    assert shown["UpdateConfig"]["Order"] == shown["RollbackConfig"]["Order"] == order


def test_warnings_about_downtime_and_addresses():
    cluster = Cluster()
    assert not cluster.deploy("web", "a.test")
    assert not cluster.deploy("web", "a.test", image="app:1b")
    stops = {"UpdateConfig": {"Order": "stop-first"}}
    assert "use --update-order start-first" in cluster.deploy("web", "a.test", image="app:2", **stops)
    assert not cluster.deploy("web", "a.test", template=mounting(Type="bind", Source="/data"))
    assert not cluster.deploy("web", "a.test", 2, image="app:3")
    assert not cluster.deploy("big", "b.test", 210)
    ingress = cluster.state.ingress_network()
    cluster.put(Put(replace(ingress, subnets=(replace(ingress.subnets[0], subnet="10.255.128.0/24"),))))
    assert "ingress network" in cluster.deploy("big", "b.test", 211)


def test_of_conflicting_labels_that_were_stored_unchecked_the_oldest_counts():
    cluster = Cluster()
    cluster.deploy("z", "a.test")
    cluster.advance(1)
    cluster.create(spec("b", Labels={LABEL: "a.test;b.test"}))
    cluster.create(spec("c", Labels={LABEL: "not valid"}))
    assert [(one.service.name, one.route.host) for one in cluster_routes(cluster.state)] == [
        ("z", "a.test"),
        ("b", "b.test"),
    ]


@pytest.mark.parametrize(
    ("reference", "name", "summary"),
    [
        ("a.test", "http://a.test", "leads to port 80 of 2 tasks of service web"),
        ("HTTP://A.test.:80/apis?x=/api", "http://a.test", "leads to port 80 of 2 tasks of service web"),
        ("a.test/api/v1", "http://a.test/api", "answers 503, because no task of service api is ready for it"),
        (
            "https://x.b.test",
            "https://*.b.test",
            "redirects to a.test; HTTPS fails until it has a certificate; ",
        ),
        ("c.test", "http://c.test", "answers 503 with the maintenance page"),
    ],
)
def test_explain_finds_the_route_of_a_url(reference, name, summary):
    cluster = Cluster()
    cluster.deploy("web", "a.test,tls=off;*.b.test,redirect=a.test;c.test,tls=off,maintenance=true", 2)
    cluster.deploy("api", "a.test/api,tls=off", 0)
    cluster.settle(80)
    found = explain(cluster.state, reference, rules=RULES)
    assert (found.kind, found.name, summary in found.summary) == ("route", name, True)
    assert any(
        note.startswith(f"route {name} {summary}")
        for note in explain(cluster.state, found.id, rules=RULES).notes
    )


def test_explain_finds_a_catch_all_route_and_says_why_its_task_is_not_ready():
    cluster = Cluster(make_node("a"))
    cluster.deploy("web", "*,port=443")
    [task] = cluster.tasks()
    status = replace(task.status, state=TaskState.STARTING, message="waiting: the port speaks TLS")
    cluster.put(Put(replace(task, status=status)))
    assert explain(cluster.state, "http://any.test/x", rules=RULES).summary.endswith(
        "answers 503 after holding a request for 30 s, because no task of service web is ready for it "
        "(the port speaks TLS)"
    )


def test_explain_says_that_no_route_serves_a_url():
    cluster = Cluster()
    cluster.deploy("api", "a.test/api;*.a.test")
    for url in ("https://a.test/", "https://x.y.a.test"):
        with pytest.raises(ClusterError, match="no route serves"):
            explain(cluster.state, url, rules=RULES)
