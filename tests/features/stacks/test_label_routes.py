"""Labels for other proxies in `stack deploy`, `service update` and `status`."""

import re
import shlex

import pytest

from swarmpy.features.routes.plan import open_routes
from swarmpy.features.routes.plan.problems import forward_auth_problems
from swarmpy.model.labels.routes import Route, serving
from swarmpy.plan.problem_types import Facts
from tests.api.access.conftest import team
from tests.features.stacks.api_harness import finish
from tests.features.stacks.proxy_labels import HASH, SHOP, USERS, one_service

__all__ = ["team"]

ANN = (f"ann:{HASH}",)
PROXY = "  proxy: {image: 'traefik:v3'}"


class Shop:
    def __init__(self, team):
        self.team = team

    async def run(self, *words, code=0, user=None):
        actual, output = await self.team.run("swarmpy", user or self.team.admin, *words)
        assert actual == code, output
        if code == 0 and "--plan" not in words:
            await finish(self.team.admin)
        return output

    async def deploy(self, text, *flags, **options):
        (path := self.team.directory / "compose.yaml").write_text(text)
        command = ("stack", "deploy", "-d", "--resolve-image=never", "-c", str(path))
        return await self.run(*command, *flags, "shop", **options)

    def spec(self, key):
        return self.team.state.service_named(f"shop_{key}").requested.view

    @property
    def routes(self):
        specs = (one.requested.view for one in self.team.state.services if one.name.startswith("shop_"))
        return {route.address: route for spec in specs for route in spec.routes}

    @property
    def problems(self):
        facts = Facts(0, 0, self.team.state, None, frozenset(), {})
        return [*open_routes.problems(facts), *forward_auth_problems(facts)]


@pytest.fixture
def shop(team):
    return Shop(team)


def choices_in(output):
    return [shlex.split(flags) for flags in re.findall(r"^ +to [a-z ]+: (--.*)$", output, re.MULTILINE)]


@pytest.mark.parametrize("index", range(3))
async def test_each_printed_choice_works_and_is_stored(shop, index):
    before = shop.team.state
    output = await shop.deploy(SHOP, code=1)
    assert shop.team.state is before
    assert HASH not in output
    await shop.deploy(SHOP, *choices_in(output)[index])
    specs = [shop.spec(key) for key in ("web", "admin", "worker")]
    assert "Stack shop is up to date" in await shop.deploy(SHOP)
    expected = {} if index == 2 else {"shop.test": (8000, ()), "admin.shop.test": (8080, ANN)}
    assert {key: (one.port, one.basic_auth) for key, one in shop.routes.items()} == expected
    own = shop.team.state.network_named("shop_edge").id
    for spec in specs:
        assert not any(key.startswith("traefik") for key in spec.task_template.container.labels)
        assert own in [network.target for network in spec.task_template.networks]
    assert all("site" in network.aliases for network in specs[0].task_template.networks)


async def test_a_deployer_needs_only_the_hosts_and_learns_that_in_the_first_try(shop):
    output = await shop.deploy(SHOP, code=1, user=shop.team.ci)
    assert "`labels` (line" in output
    [grants] = re.findall("grant add shop (.*)", output)
    assert sorted(grants.split()) == ["host=admin.shop.test", "host=shop.test"]
    await shop.team.grant(*grants.split())
    output = await shop.deploy(SHOP, "--label-routes", user=shop.team.ci)
    assert "https://admin.shop.test" in output
    assert output.count("carry no protection over") == 1


async def test_a_plan_stores_no_choice(shop):
    before = shop.team.state
    assert "joins shop_edge in place of edge" in await shop.deploy(SHOP, "--label-routes", "--plan")
    assert shop.team.state is before


@pytest.mark.parametrize("flags", [(), ("--label-routes",)])
async def test_a_route_for_staging_follows_the_labels_password(shop, flags):
    await shop.deploy(SHOP, *flags, "--route", "admin=staging.test", "--route", "web=www.staging.test")
    assert {key: (one.port, one.basic_auth) for key, one in shop.routes.items()} == {
        "staging.test": (8080, ANN),
        "www.staging.test": (8000, ()),
    }
    await shop.deploy(SHOP.replace("ann:", "bob:"))
    assert shop.routes["staging.test"].basic_auth == (f"bob:{HASH}",)
    await shop.deploy(SHOP, "--route", "admin=staging.test,basic-auth=none")
    await shop.deploy(SHOP)
    assert not shop.routes["staging.test"].is_protected


@pytest.mark.parametrize(
    "text",
    [
        one_service("staff", PROXY),
        one_service("staff", "  edge: {image: other, ports: [{target: 80, published: 443, mode: host}]}"),
        "services: {web: {image: app, deploy: {labels: ['traefik.http.routers.a.rule=Host(`a.test`)']}}}",
    ],
    ids=["own Traefik", "a port", "deploy.labels"],
)
async def test_nothing_is_asked_where_a_proxy_may_read_them(shop, text):
    await shop.run("service", "rm", "billing_api")  # its route has the ports
    await shop.deploy(text)
    assert "traefik.http" in shop.team.state.service_named("shop_web").spec
    assert not shop.routes


async def test_beside_a_proxy_the_flag_is_offered_with_the_grants(shop):
    output = await shop.deploy(
        SHOP.replace("networks: {edge", f"{PROXY}\nnetworks: {{edge"), code=1, user=shop.team.ci
    )
    assert "label=traefik.*" in output
    assert "With --label-routes" in output


async def test_the_files_own_proxy_is_left_out(shop):
    proxy = """    depends_on: {proxy: {condition: service_started}}
  proxy:
    image: traefik:v3
    ports: ["80:80", "443:443"]
    command: [--entrypoints.https.http.middlewares=office@docker]
    labels: {traefik.http.middlewares.office.ipallowlist.sourcerange: 192.0.2.7/24}
"""
    output = await shop.deploy(one_service("", proxy), "--label-routes")
    assert "service shop_proxy is left out" in output
    assert shop.team.state.service_named("shop_proxy") is None
    assert "shop_proxy" not in shop.team.state.service_named("shop_web").spec
    assert shop.routes["shop.test"].allow == ("192.0.2.0/24",)


WAYS = {
    "labels": ("", "--label-routes"),
    "flag": ("", "--route=web=other.test"),
    "flag beside a proxy": (PROXY, "--route=web=other.test"),
    "file": ("    x-routes: [other.test]",),
}


@pytest.mark.parametrize("way", WAYS)
async def test_a_route_is_refused_until_the_printed_command_lifts_the_middleware(shop, way):
    more, *flags = WAYS[way]
    before = shop.team.state
    output = await shop.deploy(one_service("staff,sso@file", more), *flags, code=1)
    assert shop.team.state is before
    await shop.run(*shlex.split(re.search("swarmpy (set .*)", output)[1]))
    await shop.deploy(one_service("staff,sso@file", more), *flags)
    await shop.deploy(one_service("staff,sso@file", more))
    assert [route.basic_auth for route in shop.routes.values()] == [ANN]
    assert not shop.problems


@pytest.mark.parametrize("option", ["allow=192.0.2.0/24", "allow=all", "forward-auth=http://sso:9000/check"])
@pytest.mark.parametrize("in_file", [False, True])
async def test_a_protection_or_a_lift_of_its_own_is_enough(shop, option, in_file):
    route = f"other.test,{option}"
    more = f"    x-routes: ['{route}']" if in_file else PROXY
    more += "\n  sso: {image: app}"
    await shop.deploy(one_service("sso@file", more), *([] if in_file else [f"--route=web={route}"]))
    assert list(shop.routes) == ["other.test"]
    assert not shop.problems


async def test_a_middleware_that_is_added_later_stops_the_deployment(shop):
    await shop.deploy(one_service(""), "--label-routes")
    assert "sso@file" in await shop.deploy(one_service("sso@file"), code=1)


ADMIN = """      traefik.http.routers.admin.rule: Host(`shop.test`) && PathPrefix(`/admin`)
      traefik.http.routers.admin.middlewares: staff
"""


def passwords_at(shop, *paths):
    found = list(shop.routes.values())
    return [serving(found, Route(found[0].host, path)).basic_auth for path in paths]


@pytest.mark.parametrize("way", WAYS)
async def test_all_that_a_protected_prefix_matches_stays_protected(shop, way):
    more, *flags = WAYS[way]
    for labels in (ADMIN, ADMIN, ""):
        await shop.deploy(one_service("", labels + more), *flags)
        assert passwords_at(shop, "/", "/admin/x", "/admin.php", "/administrator") == [(), ANN, ANN, ANN]
        assert not shop.problems


async def test_a_route_that_is_added_below_a_prefix_opens_only_its_own_path(shop):
    await shop.deploy(one_service("", ADMIN + PROXY))
    for text in ("shop.test,port=80", "shop.test/admin/pub,port=80,basic-auth=none"):
        await shop.run("service", "update", "-d", "--route-add", text, "shop_web")
    for _ in range(2):
        assert passwords_at(shop, "/admin.php", "/admin/pub/x", "/admin/public") == [ANN, (), ANN]
        await shop.deploy(one_service("", ADMIN + PROXY))


async def test_an_existing_route_that_covers_less_than_its_prefix_is_a_problem(shop):
    file = f"    x-routes: ['shop.test,port=80', 'shop.test/admin,port=80,basic-auth={USERS}']"
    await shop.deploy(f"services:\n  web:\n    image: app\n{file}")
    await shop.deploy(one_service("", ADMIN + file))
    [problem] = shop.problems
    await shop.run(*shlex.split(re.search("'swarmpy (.*?)'", problem.fix)[1]), "-d")
    assert (passwords_at(shop, "/admin.php"), shop.problems) == ([ANN], [])


@pytest.mark.parametrize(
    ("target", "flag"),
    [
        ("app-shop", "--label-routes"),
        ("app-shop", "--route=app=other.test"),
        ("app@file", "--route=app=shop.test"),
    ],
)
async def test_a_router_that_names_another_service_protects_that_one(shop, target, flag):
    more = f"      traefik.http.routers.web.service: {target}\n  app: {{image: app, expose: [80]}}"
    await shop.deploy(one_service("staff", more), flag)
    assert ([one.basic_auth for one in shop.spec("app").routes], shop.spec("web").routes) == ([ANN], ())


async def test_a_host_that_is_added_later_is_protected_although_the_labels_are_left_out(shop):
    await shop.deploy(one_service("staff"), "--label-routes")
    add = ("--route-add", "other.test,port=80", "--route-add", "open.test,port=80,basic-auth=none")
    assert "route other.test has the basic-auth" in await shop.run(
        "service", "update", "-d", *add, "shop_web"
    )
    expected = {"shop.test": ANN, "other.test": ANN, "open.test": ()}
    assert {key: one.basic_auth for key, one in shop.routes.items()} == expected
    await shop.deploy(one_service("staff"))
    assert {key: one.basic_auth for key, one in shop.routes.items()} == expected


async def test_service_commands_carry_the_protection_too(shop):
    await shop.deploy(one_service("staff", PROXY))
    await shop.run("service", "update", "-d", "--route-add", "other.test,port=80", "shop_web")
    await shop.deploy(one_service("staff", PROXY))
    assert shop.routes["other.test"].basic_auth == ANN
    create = (
        "service",
        "create",
        "-d",
        "--no-resolve-image",
        "--name=shop_tool",
        "--route=tool.test,port=80",
    )
    await shop.run(*create, "-e", "VIRTUAL_HOST=a.test", "-e", "VIRTUAL_HOST_MULTIPORTS=x", "app", code=1)
    await shop.run(*create, "-e", "VIRTUAL_HOST=a.test", "-e", "NETWORK_ACCESS=internal", "app")
    assert "10.0.0.0/8" in shop.routes["tool.test"].allow


async def test_dockers_cli_keeps_the_routes(shop):
    text = one_service("staff").replace("    expose: [80]\n", "")
    await shop.deploy(text, "--label-routes")
    code, output = await shop.team.deploy_file("docker", shop.team.admin, text.replace("app", "app:2"))
    assert code == 0, output
    assert shop.routes["shop.test"].basic_auth == ANN


async def test_an_existing_open_route_is_a_problem_and_stops_nothing(shop):
    await shop.deploy("services: {web: {image: app, x-routes: ['shop.test,port=80']}}")
    await shop.deploy(one_service("staff,sso@file", "    x-routes: ['shop.test,port=80']"))
    assert not shop.routes["shop.test"].is_protected
    [problem] = shop.problems
    assert "without basic-auth, sso@file" in problem.detail
    await shop.run(*shlex.split(problem.fix.partition("with: swarmpy")[2]))
    assert not shop.problems


SSO = """  sso:
    image: authelia
    labels:
      traefik.http.middlewares.sso.forwardauth.address: http://sso:9091/verify
      traefik.http.middlewares.sso.forwardauth.authResponseHeaders: Remote-User
"""
WITHOUT_SSO = one_service("").replace("    expose: [80]\n", "")


@pytest.mark.parametrize("flag", ["--label-routes", "--route=web=shop.test"])
async def test_forwardauth_becomes_the_routes_option(shop, flag):
    elsewhere = one_service("sso", SSO.replace("//sso", "//elsewhere"))
    assert "which stack shop does not have" in await shop.deploy(elsewhere, flag, code=1)
    await shop.deploy(one_service("sso", SSO), flag)
    assert str(shop.routes["shop.test"].forward_auth) == "http://sso:9091/verify Remote-User"
    assert shop.spec("sso").is_proxied
    assert "Stack shop is up to date" in await shop.deploy(one_service("sso", SSO))
    await shop.deploy(one_service(""))
    assert shop.routes["shop.test"].forward_auth, "a file that omits a protection does not lift it"


async def test_the_removal_of_the_service_that_is_asked_is_reported_with_cures_that_work(shop):
    await shop.deploy(one_service("sso", SSO), "--label-routes")
    output = await shop.run("service", "rm", "shop_sso")
    assert "route shop.test asks service shop_sso about each request, and now answers 503" in output
    [problem] = shop.problems
    assert (problem.kind, problem.severity, problem.name) == ("forward-auth", "critical", "shop_web")
    await shop.deploy(one_service("sso", SSO))
    assert not shop.problems
    (path := shop.team.directory / "compose.yaml").write_text(WITHOUT_SSO)
    prune = ("stack", "deploy", "--resolve-image=never", "--prune", "-c", str(path), "shop")
    code, output = await shop.team.run("docker", shop.team.admin, *prune)
    assert (code, "requests get 503" in output) == (0, True), output
    assert shop.routes["shop.test"].forward_auth
    [problem] = shop.problems
    command = problem.fix.partition(": swarmpy")[2].replace("URL HEADER...", "http://web/check Remote-User")
    await shop.run(*shlex.split(command), "-d")
    assert not shop.problems
