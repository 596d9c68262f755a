"""`forward-auth` in a stack: which service it names, and what deployments, rollbacks and copies do to it."""

import json

import pytest

from swarmpy.features.routes.plan.notes import route_notes
from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels import FORWARD_AUTH_LABEL, NAMESPACE_LABEL, ROUTES_LABEL, routes
from swarmpy.model.objects import Clone
from swarmpy.model.specs import parse_spec
from swarmpy.plan.network import ingress_update, tables
from swarmpy.state.changes import Put
from tests.features.git.commits import commits
from tests.features.routes.plan_harness import Cluster

__all__ = ["commits"]  # a fixture

AUTH = "http://auth:4180/verify Remote-User"


def project(option=f"forward-auth: {AUTH}", auth="auth: {image: 'auth:1'}", image="web:1"):
    return f"""
services:
  web:
    image: {image}
    x-routes:
      - host: tool.test
        port: 80
        {option}
  {auth}
"""


@pytest.fixture
def site(commits):
    commits.grant("host=tool.test")
    return commits


def table(harness):
    return tables.build_table(harness.state, harness.state.ingress_network())


def asked(harness):
    """Return the services that the proxies ask, each with its number of servers."""
    return {one.service: len(one.servers) for one in proxy_config(table(harness), None).authenticators}


def option(harness):
    return str(harness.state.service_named("s_web").view.routes[0].forward_auth)


def relabel(harness, name, labels):
    service = harness.state.service_named(name)
    spec = parse_spec(service.spec)
    spec["Labels"] |= labels
    return harness.submit(c.UpdateService(service=service.id, version=service.version, spec=json.dumps(spec)))


def create(harness, name, labels):
    spec = {"Name": name, "Labels": labels, "TaskTemplate": {"ContainerSpec": {"Image": "auth:1"}}}
    result = harness.submit(c.CreateService(id=name, spec=json.dumps(spec)))
    harness.settle()
    return result


@pytest.mark.parametrize(
    ("value", "error"),
    [
        ("auth:4180", "write a URL"),
        ("https://auth.example.com/", "whose host is the name of a service"),
        ("http://10.0.0.1/", "whose host is the name of a service"),
        ("http://ann:secret@auth/", "write a URL"),
        ("http://auth:0", "write a URL"),
        ("http://auth/'", "needs %XX"),
        ("http://auth Remote:User", "not the name of a header"),
        ("http://auth Content_Length", "sets the header Content_Length itself"),
    ],
)
def test_an_invalid_value_is_refused(value, error):
    with pytest.raises(ValueError, match=error) as caught:
        routes.parse_route(f"forward-auth={value},host=a.test")
    assert "secret" not in str(caught.value)


def test_it_outlasts_files_and_rollbacks_with_its_service_until_it_is_lifted(site):
    site.push(project("", "", image="web:0"))
    site.push(project())
    assert asked(site) == {"s_auth": 1}
    site.roll_back()
    site.settle()
    assert site.state.service_named("s_web").view.task_template.container.image.startswith("web:0")
    assert (option(site), asked(site)) == (AUTH, {"s_auth": 1})
    assert "route tool.test asks it" in site.push(project("", "", image="web:2"))
    assert (option(site), asked(site)) == (AUTH, {"s_auth": 1})
    assert "forward-auth is dropped" in site.push(project("forward-auth: none", ""))
    assert (option(site), site.state.service_named("s_auth")) == ("None", None)


def test_a_flags_protection_reaches_a_service_without_a_route(site):
    site.push(project(""))
    label = {ROUTES_LABEL: f"tool.test,port=80,forward-auth={AUTH}"}
    with pytest.raises(FailedPrecondition, match=f"--label-add {FORWARD_AUTH_LABEL}=true s_auth"):
        relabel(site, "s_web", label)
    relabel(site, "s_auth", {FORWARD_AUTH_LABEL: "true"})
    relabel(site, "s_web", label)
    site.settle()
    site.push(project("", image="web:2"))
    assert (option(site), asked(site)) == (AUTH, {"s_auth": 1})


def test_another_stacks_service_is_asked_only_while_it_is_granted(site):
    create(site, "sso_auth", {NAMESPACE_LABEL: "sso", FORWARD_AUTH_LABEL: "true"})
    text = project("forward-auth: http://sso_auth", "")
    assert "swarmpy grant add s forward-auth=" in site.push(text, expected="failed")
    site.grant("host=tool.test", "forward-auth=sso_auth")
    site.push(text)
    assert asked(site) == {"sso_auth": 1}
    before, old = site.state, table(site)
    site.grant("host=tool.test")
    assert old.id in tables.affected_networks(before, site.state)
    assert ingress_update.update_table(before, site.state, site.state.ingress_network(), old) == table(site)
    assert (asked(site), proxy_config(table(site), None).backends[0].route.is_protected) == ({}, True)
    assert "every request gets 503" in next(
        route_notes(site.now, site.state, site.state.service_named("s_web"))
    )


def test_outside_a_stack_the_service_must_exist(site):
    label = {ROUTES_LABEL: f"a.test,port=80,forward-auth={AUTH}"}
    with pytest.raises(FailedPrecondition, match="auth, which does not exist"):
        create(site, "web", label)
    create(site, "auth", {ROUTES_LABEL: "auth.test,port=4180"})
    create(site, "web", label)
    assert asked(site) == {"auth": 1}


@pytest.mark.parametrize(("name", "expected"), [("auth", 1), ("shop_auth", 1), ("sso_auth", 0)])
def test_a_clone_asks_its_own_copy_or_keeps_only_its_password(site, name, expected):
    password = "clone:$5$salt$" + "a" * 43
    site.put(Put(Clone(id="s", source="shop", basic_auth=password, hosts={"s_web": ("tool.test",)})))
    site.follow("web=staging.test,port=80")
    site.grant("host=staging.test")
    site.push(project(f"forward-auth: http://{name}"))
    [backend] = proxy_config(table(site), None).backends
    assert asked(site) == ({"s_auth": 1} if expected else {})
    assert (bool(backend.route.forward_auth), backend.route.basic_auth) == (expected, (password,))
    assert backend.cookie_key


def test_it_waits_for_the_upgrade():
    with pytest.raises(FailedPrecondition, match="routes with forward-auth need swarmpy"):
        Cluster().deploy("web", "a.test,port=80,forward-auth=http://web")


def test_a_preview_asks_its_own_copy_with_its_own_host(site):
    flag = "web=tool.test,port=80,forward-auth=http://s_auth/?rd=https://tool.test/in Remote-User"
    site.follow(flag, previews="*", preview_domain="dev.test")
    site.push(project(""))
    preview = next(one.id for one in site.state.follows if one.parent)
    site.build(stack=preview)
    assert asked(site) == {"s_auth": 1, f"{preview}_auth": 1}
    [route] = site.state.service_named(f"{preview}_web").view.routes
    assert route.forward_auth.target == f"/?rd=https://{route.host}/in"


@pytest.mark.parametrize("host", ["tool.test", "'${SWARMPY_PREVIEW_HOST:-tool.test}'"])
@pytest.mark.parametrize("in_file", ["", "basic-auth: none"])
def test_a_running_preview_gets_the_protections_that_an_update_gives_production(site, host, in_file):
    site.follow(previews="*", preview_domain="dev.test")
    site.push(project(in_file).replace("tool.test", host))
    preview = next(one.id for one in site.state.follows if one.parent)
    site.build(stack=preview)
    user = "ann:$5$salt$" + "a" * 43
    text = f"tool.test,port=80,basic-auth={user}; tool.test/admin,port=80,allow=192.0.2.0/24"
    relabel(site, "s_web", {ROUTES_LABEL: text})
    site.settle()
    site.submit(c.RecordPoll(stack="s", at=site.now, heads=dict.fromkeys(("main", "cart"), site.head)))
    site.build(stack=preview)
    found = site.state.service_named(f"{preview}_web").view.routes
    assert {one.address: (one.basic_auth, one.allow) for one in found} == {
        "cart.dev.test": ((user,), ()),
        "cart.dev.test/admin": ((user,), ("192.0.2.0/24",)),
    }
