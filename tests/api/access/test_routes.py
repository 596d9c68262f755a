"""Invariants over all routes: who is served, and that no reply shows what its user may not see."""

import json
import logging
import re
from collections.abc import AsyncIterator
from typing import Any

import msgspec
import pytest
from aiohttp import web
from msgspec.structs import replace
from yarl import URL

from swarmpy.api.router import Route
from swarmpy.api.server import ApiServer
from swarmpy.model.streams.task_access import Reply
from swarmpy.plan.access.roles import actions_of
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.volumes import survey
from swarmpy.ports import RaftRole, RaftStatus
from swarmpy.ports.metrics import LeaderCounters, ManagerMetrics, NodeMetrics
from swarmpy.state.changes import Put
from tests.api.access.calls import accepted, create, refused
from tests.api.access.conftest import PASSWORD, Team, container, deploy, encoded, named, service, update
from tests.api.access.spec_patches import BIND, ROUTES, label, task, volume
from tests.api.conftest import Rig
from tests.api.fakes import START, FakeEntropy
from tests.features.rules import RULES

VALUE = "not-for-viewers"
HASH = "$6$salt$" + "h" * 86
UNTIL = START // 10**9 + 86400
"""In seconds. The clock stands there, so a stream ends by itself."""
QUERY = f"stdout=1&since=0&until={UNTIL}&tasks=1&verbose=1&status=1&port=80&version=1&from=1"
ENGINE_PATHS = re.compile(r"GET (/v[0-9.]+)?/(_ping|version|info|distribution/\S+|networks/(host|bridge))")


@pytest.fixture
async def shop(team: Team, monkeypatch: pytest.MonkeyPatch) -> Team:
    """`shop` has two releases that differ in a value that viewers may not see."""
    await team.grant("host=shop.example.com", "log-driver=splunk", "volume-driver=local")
    async with team.ci.session.get("http://docker/events?until=0"):  # events are kept from here on
        pass
    accepted(await update(team.admin, "billing_db", task(ForceUpdate=1)))
    for suffix in "12":
        web = service(
            "shop_web",
            volume("shop_share", Options={"o": f"password={VALUE}"}),
            container(Env=[f"TOKEN={VALUE}{suffix}"]),
            task(LogDriver={"Name": "splunk", "Options": {"splunk-token": VALUE}}),
            label(ROUTES, f"shop.example.com,port=80,basic-auth=me:{HASH}"),
        )
        accepted(await deploy(team.ci, Services=[web], Configs=[named("shop_conf", Data=encoded(VALUE))]))
    team.admin.control.evolve(
        [
            Put(replace(one, status=replace(one.status, container_id=one.id.encode().hex())))
            for one in team.state.tasks
        ]
    )
    monkeypatch.setattr(
        team.admin.control, "explain", lambda *args: msgspec.to_builtins(explain(*args, rules=RULES))
    )
    team.admin.clock.time = UNTIL * 10**9
    raft = RaftStatus(role=RaftRole.LEADER, term=1, leader="", members=(), commit_index=1, applied_index=1)
    metrics = NodeMetrics(True, 0, 0, ManagerMetrics(raft, team.state, True, LeaderCounters()))
    monkeypatch.setattr(team.admin.local, "metrics", lambda: metrics)
    return team


def references(team: Team, stack: str) -> list[str]:
    """Return ways to name the stack's objects. IDs do not contain the stack's name."""
    state = team.state
    items = [*state.services, *state.networks, *state.secrets, *state.configs]
    tasks = [one for one in state.tasks if one.service_name.startswith(stack)][:1]
    ids = [item.id for item in items if item.name.startswith(stack)]
    return [
        *ids,
        *(key for one in tasks for key in (one.id, one.status.container_id)),
        next(iter(state.nodes)).id,
    ]


def served(team: Team) -> list[tuple[str, str]]:
    return sorted({(route.method, route.path) for route in team.admin.server.routes.all})


async def replies(
    team: Team, user: Rig, stack: str, methods: tuple[str, ...]
) -> AsyncIterator[tuple[str, int, str]]:
    for method, pattern in served(team):
        for key in references(team, stack) if "{id}" in pattern or "explain" in pattern else [""]:
            if method in methods:
                path = pattern.format(id=key, name=stack, number=1)
                body = None if method in ("GET", "HEAD") else {"Services": references(team, stack)}
                status, reply = await user.call(method, f"{path}?{QUERY}&ref={key}", body)
                yield f"{method} {pattern}", status, json.dumps(reply)


@pytest.mark.parametrize("name", ["ci", "dev", "guest", "auditor"])
async def test_a_route_needs_its_action(team: Team, name: str) -> None:
    before, actions = team.state, actions_of(team.state.users[name])
    team.admin.engine.heads.clear()
    for route in team.admin.server.routes.all:
        if route.permission not in actions:
            path = route.path.format(id="x", name="shop", number=1)
            status, reply = await team.users[name].call(route.method, path)
            assert status == 403, (route.method, route.path, reply)
    assert team.state is before
    assert team.admin.local.calls == []
    assert [head for head in team.admin.engine.heads if not ENGINE_PATHS.match(head)] == []


async def test_a_route_without_a_permission_is_for_admins(team: Team) -> None:
    class Future:
        def __init__(self, _context):
            pass

        def routes(self):
            return [Route("GET", "/swarmpy/v1/future", self.serve)]

        async def serve(self, _request):
            return web.json_response({})

    rig = team.admin
    rig.server = ApiServer(
        rig.local,
        "unix:///none",
        clock=rig.clock,
        entropy=FakeEntropy(),
        rules=lambda: RULES,
        handlers=[lambda api: [Future(api)]],
    )
    await rig.server.start(rig.socket.with_name("future.sock"))
    try:
        refused(await team.ci.call("GET", "/swarmpy/v1/future"), "needs the role admin")
        accepted(await team.root.call("GET", "/swarmpy/v1/future"))
    finally:
        await rig.server.stop()


@pytest.mark.parametrize("name", ["dev", "guest"])
async def test_nothing_of_another_stack_is_shown_or_changed(shop: Team, name: str) -> None:
    before = shop.state
    shop.admin.engine.heads.clear()
    async for route, status, text in replies(
        shop, shop.users[name], "billing", ("GET", "POST", "PUT", "DELETE")
    ):
        assert status != 500, route
        assert not re.search(r"billing[-_.]|SWMTKN|PRIVATE KEY", text), route
    assert shop.state is before
    assert [head for head in shop.admin.engine.heads if not ENGINE_PATHS.match(head)] == []


@pytest.mark.parametrize("name", ["guest", "auditor"])
async def test_viewers_see_no_values(shop: Team, name: str) -> None:
    hidden = (VALUE, encoded(VALUE), HASH, PASSWORD, encoded(PASSWORD), "SWMTKN")
    for stack in ("shop", "billing"):
        async for route, status, text in replies(shop, shop.users[name], stack, ("GET",)):
            assert status != 500, route
            assert [value for value in hidden if value in text] == [], route
    diff = accepted(await shop.users[name].call("GET", "/swarmpy/v1/stacks/shop/diff"))
    assert [one["name"] for one in diff["objects"]] == ["shop_web"]


@pytest.mark.parametrize(
    "path",
    ["/services", "/tasks", "/configs", "/events", "/metrics", "/swarmpy/v1/summary", "/swarmpy/v1/routes"],
)
async def test_users_see_their_stacks(shop: Team, path: str) -> None:
    async def shown(user: Rig) -> set[str]:
        text = json.dumps(accepted(await user.call("GET", f"{path}?{QUERY}&filters=%7B%7D")))
        return {stack for stack in ("shop", "billing") if stack in text}

    assert await shown(shop.ci) == await shown(shop.guest) == {"shop"}
    assert await shown(shop.auditor) == {"shop", "billing"}


async def test_a_deployer_sees_its_values(shop: Team) -> None:
    assert VALUE in str(accepted(await shop.ci.call("GET", "/services/shop_web")))
    assert accepted(await shop.ci.call("GET", "/configs/shop_conf"))["Spec"]["Data"] == encoded(VALUE)


async def test_explain_counts_what_other_stacks_reserve(shop: Team) -> None:
    memory = task(Resources={"Reservations": {"MemoryBytes": 6 << 30}})
    accepted(await create(shop.admin, "billing_big", memory, {"Mode": {"Global": {}}}))
    accepted(await create(shop.ci, "shop_big", memory))
    own, full = [await user.call("GET", "/swarmpy/v1/explain?ref=shop_big") for user in (shop.ci, shop.admin)]
    assert own[1]["smallest_change"] == full[1]["smallest_change"] != ""
    assert "billing" not in str(own)


async def test_explain_finds_only_the_stacks_routes(shop: Team) -> None:
    accepted(await shop.guest.call("GET", "/swarmpy/v1/explain?ref=https://shop.example.com/"))
    refused(
        await shop.guest.call("GET", "/swarmpy/v1/explain?ref=http://billing.example.com/"), "no route", 404
    )


async def test_streams_are_filtered_as_they_go(team: Team) -> None:
    for path in ("/events", "/swarmpy/v1/summary?watch=true"):
        async with team.ci.session.get(f"http://docker{path}") as stream:
            for name in ("billing_new", "shop_new"):
                accepted(await create(team.admin, name))
                if path == "/events":
                    accepted(await team.admin.call("DELETE", f"/services/{name}"))
            text = ""
            while text.count("shop_new") < 2:
                text += (await stream.content.readline()).decode()
            assert "billing" not in text


@pytest.mark.parametrize("cli", ["swarmpy", "docker"])
async def test_commands_of_the_clis(team: Team, cli: str) -> None:
    for words in ("swarm join-token manager", "swarm unlock-key", "node update --availability drain host2"):
        code, output = await team.run(cli, team.ci, *words.split())
        assert (code, "needs the role admin" in output) == (1, True), output
    for words in (
        "service ls",
        "stack ls",
        "secret ls",
        "config ls",
        "network ls",
        "node ls",
        "node ps host2",
    ):
        code, output = await team.run(cli, team.ci, *words.split())
        assert (code, "billing" in output) == (0, False), output
    for words in ("service logs billing_db", "service rm billing_db", "secret rm billing_key"):
        assert (await team.run(cli, team.ci, *words.split()))[0] == 1
    code, output = await team.run(cli, team.auditor, "service", "scale", "-d", "billing_db=0")
    assert (code, "needs the role deployer" in output) == (1, True), output


async def test_the_engine_is_for_admins(team: Team) -> None:
    accepted(await create(team.ci, "shop_web"))
    team.admin.engine.heads.clear()
    for words in (
        "ps",
        "images",
        "volume ls",
        "volume rm -f shop_data",
        "plugin ls",
        "pull nginx",
        "run nginx",
    ):
        code, output = await team.run("docker", team.ci, *words.split())
        assert (code != 0, "needs the role admin" in output) == (True, True), (words, output)
    for path in ("/build", "/session", "/grpc"):
        refused(await team.ci.call("POST", path), "needs the role admin")
    assert (await team.run("docker", team.ci, "inspect", "shop_web"))[0] == 0
    assert [head for head in team.admin.engine.heads if not ENGINE_PATHS.match(head)] == []


async def test_an_image_lookup_takes_only_image_names(team: Team) -> None:
    team.admin.engine.heads.clear()
    url = URL("http://docker/distribution/../containers/json", encoded=True)
    async with team.ci.session.get(url) as reply:
        assert reply.status == 400
    assert [head for head in team.admin.engine.heads if "containers" in head] == []


async def test_volumes_of_other_stacks(team: Team) -> None:
    for method, pattern in served(team):
        if "/volumes/{id}" in pattern:
            assert (await team.ci.call(method, pattern.format(id="billing_data", name="", number=1)))[
                0
            ] == 403
    assert (await team.ci.call("POST", "/swarmpy/v1/volumes/shop_data/export"))[0] == 404


async def test_exec(team: Team) -> None:
    async def start(user: Rig, name: str, **config: Any) -> tuple[int, Any]:
        found = team.state.tasks_of(team.state.service_named(name).id)[0]
        return await user.call("POST", f"/containers/{found.name}/exec", {"Cmd": ["id"], **config})

    accepted(await create(team.ci, "shop_web", container(Mounts=[{"Target": "/cache"}])))
    accepted(await create(team.admin, "shop_agent", BIND))
    answer = replace(survey.next_survey(team.state), volumes={node.id: () for node in team.state.nodes})
    await team.admin.control.submit(answer)  # the task with a volume waits for it
    refused(await start(team.ci, "shop_web"), "--grant-add exec")
    assert "--grant-add exec" in (await team.run("swarmpy", team.ci, "exec", "shop_web", "id"))[1]
    refused(await start(team.dev, "shop_web", Privileged=False), "this cluster has no agents", 503)
    refused(await start(team.dev, "shop_web", privileged=True), "Privileged")
    refused(await start(team.dev, "billing_db"), "No such container", 404)
    refused(await start(team.dev, "shop_agent"), "bind-ro=/var/log")
    refused(await team.dev.call("POST", "/swarmpy/v1/targets/shop_agent/connect?port=80"), "bind-ro=/var/log")


async def test_a_container_shows_no_log_options(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    async def call(*_: Any) -> tuple[Reply, bytes]:
        config = {"HostConfig": {"LogConfig": {"Type": "splunk", "Config": {"splunk-token": VALUE}}}}
        return Reply(status=200), json.dumps(config).encode()

    monkeypatch.setattr("swarmpy.api.task_access.docker._call", call)
    accepted(await create(team.ci, "shop_web"))
    name = team.state.tasks_of(team.state.service_named("shop_web").id)[0].name
    found = accepted(await team.ci.call("GET", f"/containers/{name}/json"))
    assert found["HostConfig"]["LogConfig"]["Config"] == {"splunk-token": ""}


async def test_permissions(team: Team) -> None:
    async def of(user: Rig) -> tuple[Any, ...]:
        return tuple(accepted(await user.call("GET", "/swarmpy/v1/permissions")).values())

    assert await of(team.auditor) == ("auditor", "viewer", None, ["read", "logs"])
    assert await of(team.dev) == (
        "dev",
        "deployer",
        ["shop"],
        ["read", "logs", "read-values", "deploy", "exec"],
    )
    assert "admin" in (await of(team.admin))[3]


async def test_denials_are_audited(team: Team, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.INFO, "swarmpy.audit"):
        await team.ci.call("GET", "/swarm")
        await deploy(team.ci, Services=[service("shop_web", BIND)])
    assert [line.partition(":")[0] for line in caplog.messages] == ["permission denied"] * 2
    assert "path=/swarm caller_user=ci" in caplog.messages[0]
