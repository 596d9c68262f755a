"""A developer's Compose file deploys with `--route`: stored routes, ports that are left out, and messages."""

import pytest

from swarmpy import compose
from swarmpy.features.git.plan import previews, status
from swarmpy.features.status.plan import findings
from swarmpy.model.errors import AlreadyExists, InvalidArgument
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.labels.routes import Route
from tests.features.git.commits import commits
from tests.plan.problems.harness import facts_of

__all__ = ["commits"]

SHOP = """services:
  web:
    image: app:1
    ports: ["80:8000"]
  queue:
    image: queue
    ports: ["7000:7000", "7001", "127.0.0.1:7002:7002/udp", {target: 7003, mode: host}]
"""
ANCHORED = """services:
  web: &app
    image: app:1
    x-routes: ["old.test,port=81,allow=10.0.0.0/8"]
  worker:
    <<: *app
"""
EXTENDED = ANCHORED.replace("<<: *app", "extends: web")
LABELLED = EXTENDED.replace("x-routes: [", f"deploy: {{labels: {{{ROUTES_LABEL}: ").replace("]", "}}")


def routes(h):
    return {one.name: one.view.labels[ROUTES_LABEL] for one in h.state.services if one.view.routes}


def published(h):
    return sorted(port.target_port for one in h.state.services for port in one.view.ports)


def test_a_route_needs_no_grant_and_takes_its_port_from_those_that_are_left_out(commits):
    commits.follow("web=shop.test")
    output = commits.push(SHOP)
    assert (routes(commits), published(commits)) == ({"s_web": "shop.test,port=8000"}, [])
    assert [line for line in output.splitlines() if "port" in line] == [
        "Note: `ports` without a grant are not published: s_queue (7001, 7003, 7000, 7002), s_web (80)"
    ]
    assert "is up to date" in commits.push()


@pytest.mark.parametrize(
    ("grant", "port"), [("port=7000", 7000), ("port=0", 7001), ("port=7002/udp", 7002), ("host-port=0", 7003)]
)
def test_a_granted_port_is_published_and_stays_open_without_its_grant(commits, grant, port):
    commits.follow("web=shop.test")
    commits.grant(grant)
    commits.push(SHOP)
    assert published(commits) == [port]
    commits.grant()
    assert "is up to date" in commits.push()


def test_an_open_port_is_not_closed_by_a_renamed_service(commits):
    commits.follow("web=shop.test")
    commits.grant("port=7000")
    commits.push(SHOP)
    commits.grant()
    assert "needs the grant port=7000" in commits.push(SHOP.replace("queue:", "broker:"), "failed")


def test_without_a_route_the_advice_is_a_route_and_no_grant(commits):
    output = commits.push(SHOP, "failed")
    assert output.count("stack follow --route SERVICE=HOST s") == 1
    assert "grant add" not in output
    assert "--route" in commits.push("services: {web: {image: app}}")
    assert "--route" not in commits.push()


@pytest.mark.parametrize("other", ["shop.test/admin", "api.shop.test", "'*'"])
def test_a_route_authorizes_no_other(commits, other):
    commits.follow("web=shop.test")
    assert "n admin can" in commits.push(f"{SHOP}    x-routes: [{other}]\n", "failed")


def test_an_admin_can_store_a_catch_all_route(commits):
    commits.follow("web=*")
    commits.push(SHOP)
    assert routes(commits) == {"s_web": "*,port=8000,tls=off"}


@pytest.mark.parametrize("text", [ANCHORED, EXTENDED, LABELLED])
def test_a_route_overrides_the_files_and_its_copies(commits, text):
    commits.follow("web=shop.test")
    commits.push(text)
    assert routes(commits) == {"s_web": "shop.test,port=81,allow=10.0.0.0/8"}


@pytest.mark.parametrize("text", [ANCHORED, EXTENDED])
def test_a_copied_route_is_named_in_the_first_try_and_the_advice_works(commits, text):
    output = commits.push(text, "failed")
    assert "compose.yaml:4: a YAML anchor or `extends` copies this x-routes" in output
    assert output.endswith("grant add s host=old.test")
    commits.grant("host=old.test")
    commits.push(f"{text}    x-routes: !reset []\n")
    assert list(routes(commits)) == ["s_web"]


def test_a_commit_without_the_service_is_refused_until_the_route_moves(commits):
    commits.follow("web=shop.test")
    commits.push(SHOP)
    output = commits.push(SHOP.replace("web:", "front:"), "failed")
    assert 'route shop.test leads to service "web"' in output
    assert "grant" not in output
    assert list(routes(commits)) == ["s_web"]
    commits.follow("front=shop.test")
    commits.push()
    assert list(routes(commits)) == ["s_front"]


def test_a_failed_release_returns_to_a_removed_route_but_no_commit_does(commits):
    commits.follow("web=old.test")
    commits.push(SHOP)
    commits.follow("web=new.test", removed=["old.test"])
    commits.push(SHOP.replace("app:1", "crash"), "failed")
    assert routes(commits) == {"s_web": "old.test,port=8000"}
    commits.push(SHOP.replace("image: queue", "image: crash"), "failed")
    assert routes(commits) == {"s_web": "old.test,port=8000"}
    commits.push(SHOP)
    assert routes(commits) == {"s_web": "new.test,port=8000"}
    assert "needs the grant host=old.test" in commits.push(f"{SHOP}    x-routes: [old.test]\n", "failed")


def test_previews_use_the_routes_and_follow_their_changes(commits):
    settings = {"previews": "*", "preview_domain": "preview.test"}
    cart = previews.stack_name("s", "cart")
    commits.follow("web=shop.test", **settings)
    commits.push(SHOP, stack=cart)
    assert routes(commits) == {f"{cart}_web": "cart.preview.test,port=8000"}
    with pytest.raises(AlreadyExists, match="already leads to"):
        commits.follow("web=cart.preview.test", **settings)
    commits.follow("web=www.shop.test", **settings)
    assert commits.state.follows[cart].redeploy


def test_routes_are_added_replaced_and_removed_one_by_one(commits):
    commits.follow("web=a.test", "web=b.test", "api=a.test/api")
    commits.follow("web=B.test,port=81", removed=["api=a.test/api/,port=80"])
    given = commits.state.stack_settings["s"].routes
    assert {key: one.options for key, one in given.items()} == {"a.test": {}, "b.test": {"port": ("81",)}}


@pytest.mark.parametrize(
    ("added", "removed", "error"),
    [
        (["shop.test"], [], "write SERVICE=ROUTE"),
        (["shop.test,port=80"], [], "write SERVICE=ROUTE"),
        (["web="], [], "write SERVICE=ROUTE"),
        (["web=https://shop.test"], [], "has a scheme"),
        (["web=b.test", "api=b.test"], [], "given twice"),
        (["api=a.test/api,tls=off"], [], "differ in tls"),
        ([], ["web"], "it has: a.test"),
        ([], ["api=a.test"], "leads to service s_web"),
    ],
)
def test_bad_routes_are_refused(commits, added, removed, error):
    commits.follow("web=a.test")
    with pytest.raises(InvalidArgument, match=error):
        commits.follow(*added, removed=removed)


def test_ports_do_not_keep_the_last_route_from_being_removed(commits):
    commits.follow("web=shop.test")
    commits.push(SHOP)
    commits.follow(removed=["shop.test"])
    commits.push()
    assert (routes(commits), published(commits)) == ({}, [])


def test_a_dockerfile_alone_gets_a_compose_file_that_loads(commits):
    assert "commit one" in commits.push(expected="failed")
    (commits.folder / "Dockerfile").write_text('FROM base\r\nexpose 3000/tcp\r\nVOLUME ["/srv/db"]\r\n')
    commits.follow("site=shop.test")
    text = commits.push(expected="failed").partition("commit this as compose.yaml:\n")[2]
    (commits.folder / "compose.yaml").write_text(text.replace("# volumes:", "volumes:"))
    project = compose.load([], environ={})
    site = project.model["services"]["site"]
    assert (site["expose"], site["volumes"][0]["target"]) == (["3000"], "/srv/db")
    assert compose.convert(project, "s").warnings == []


def test_a_base_file_that_does_not_load_gets_the_names_of_the_others(commits):
    (commits.folder / "compose.prod.yaml").write_text("services: {web: {image: app}}")
    assert "(it has compose.prod.yaml)" in commits.push(expected="failed")
    assert "by default: compose.prod.yaml" in commits.push("services: {web: {init: true}}", "failed")


@pytest.mark.parametrize(
    "line",
    [
        "cap_add: [NET_ADMIN]",
        "devices: [/dev/fuse]",
        "logging: {driver: syslog}",
        "network_mode: host",
        "oom_score_adj: -1",
        "ports: ['81:81']",
        "privileged: true",
        "security_opt: ['seccomp:unconfined']",
        "sysctls: {net.ipv4.ip_forward: 1}",
        "ulimits: {memlock: -1}",
        "volumes: ['/srv:/srv']",
        "x-routes: [a.test]",
    ],
)
def test_a_refusal_names_the_key_and_its_line(commits, line):
    output = commits.push(f"services:\n  web:\n    image: app\n    {line}\n", "failed")
    assert f"compose.yaml:2: service s_web: `{line.partition(':')[0]}` (line 4) needs the grant" in output


def test_a_change_of_what_an_admin_gave_names_the_key_too(commits):
    text = "services:\n  web:\n    image: app:1\n    cap_add: [NET_ADMIN]\n"
    commits.grant("capability=NET_ADMIN")
    commits.push(text)
    commits.grant()
    assert "from an admin, `cap_add` (line 4)" in commits.push(text.replace(":1", ":2"), "failed")


def test_each_warning_is_under_its_own_service_once_and_names_keys(commits):
    text = """services:
      a: {image: app:1, command: a, volumes: ["files:/files"]}
      b: {image: app:1, command: b, volumes: ["files:/files"]}
      c: {image: app:1, command: c, volumes: ["files:/files"]}\nvolumes: {files: {}}"""
    commits.follow("a=a.test,port=80")
    assert "affinity" not in commits.push(text)
    output = commits.push(text.replace(":1", ":2"))
    [warning] = (line for line in output.splitlines() if "affinity" in line)
    assert warning.startswith("Warning: compose.yaml:2: service s_a: this update stops all tasks")
    assert "volume-affinity: shared` under `deploy.labels`" in warning
    assert "changed: image\n" in output
    assert output.count("cannot look up") == 1


@pytest.mark.parametrize(
    ("ports", "route"), [('"2222:22"', "shop.test"), ('"2222:22", "3000:3000"', "shop.test,port=3000")]
)
def test_a_new_route_does_not_lead_to_ssh(commits, ports, route):
    commits.follow("git=shop.test")
    commits.push(f"services: {{git: {{image: gitea, ports: [{ports}]}}}}")
    assert routes(commits) == {"s_git": route}
    assert Route("shop.test").port_error((22, 3000)).endswith("shop.test,port=3000")


def test_a_route_keeps_the_unusual_port_that_it_has(commits):
    commits.follow("web=shop.test,port=2222")
    commits.push("services: {web: {image: app, expose: [2222]}}")
    commits.follow("web=shop.test")
    commits.push()
    assert routes(commits) == {"s_web": "shop.test,port=2222"}


def test_a_stack_that_was_never_deployed_is_an_open_problem(commits):
    def verdict():
        problems = status.follow_problems(facts_of(commits))
        return findings.verdict(findings.select(commits.state, problems, ""))

    commits.push("services: [", "failed")
    assert verdict() == "problems"
    commits.push("services: {web: {image: app}}")
    commits.push("services: [", "failed")
    assert verdict() == "ok"


VPN = """services:
  vpn:
    image: vpn:1
    container_name: gluetun
    dns: [10.9.0.3]
    networks: {lan: {ipv4_address: 10.9.0.2}}
    x-routes: ["shop.test,port=8080"]
  app: {image: "app:1", network_mode: "container:gluetun"}
  dns: {image: "dns:1", networks: {lan: {ipv4_address: 10.9.0.3}}}
networks:
  lan: {ipam: {config: [{subnet: 10.9.0.0/24}]}}
"""


def test_a_preview_has_its_own_subnet_and_joins_its_own_vpn(commits):
    cart = previews.stack_name("s", "cart")
    commits.grant("subnet=10.9.0.0/24", "host=shop.test")
    commits.follow(previews="*", preview_domain="preview.test")
    commits.push(VPN)
    assert "does not answer at 10.9.0.2" in commits.build(stack=cart)
    for stack in ("s", cart):
        [vpn], [app] = (
            commits.running(commits.state.service_named(f"{stack}_{key}").id) for key in ("vpn", "app")
        )
        assert app.joins == vpn.id
        assert ("10.9.0.2/24" in str(vpn.networks), "10.9.0.3" in vpn.template) == (stack == "s",) * 2
    assert "10.9.0." not in str(commits.state.network_named(f"{cart}_lan"))
