"""A site with few visitors that breaks without a change, through the CLI on a simulated cluster."""

import asyncio
import json

import pytest

from tests.transcripts.terminal import run

STILL_FAILS = "the site still fails: GET blog.test/ got status 500"
DEPLOY = "swarmpy stack deploy --resolve-image never -c compose.yaml blog"


async def deploy(terminal, setting=1, *, backend=1, route="", code=0, volumes=("data:/data",), **variables):
    web = {
        "image": "web:1",
        "environment": {"SETTING": setting, **variables},
        "volumes": volumes,
        "depends_on": ["php"],
        "x-routes": [f"blog.test,port=80,tls=off{route}"],
    }
    services = {"web": web, "php": {"image": "php:1", "environment": {"SETTING": backend}}}
    (terminal.folder / "compose.yaml").write_text(
        json.dumps({"services": services, "volumes": {"data": None}})
    )
    return await terminal.type(DEPLOY, code)


def failures(terminal):
    return [one for health in terminal.state.route_health for one in health.failures]


async def visits(terminal, count, nodes=("m1",)):
    for number in range(count):
        await terminal.visit("blog.test", nodes[number % len(nodes)])
        await asyncio.sleep(25)


@pytest.mark.parametrize("nodes", [("m1",), ("m1", "w1", "w2")])
def test_the_probe_begins_and_ends_the_problem(tmp_path, nodes):
    async def script(terminal):
        await deploy(terminal)
        await visits(terminal, 3, nodes)
        terminal.statuses["blog_web"] = 500
        await visits(terminal, 3, nodes)
        assert not failures(terminal)
        await asyncio.sleep(35)
        assert "GET blog.test/ got status 500 for 6" in await terminal.type("swarmpy status", 1)
        if len(nodes) == 1:
            await asyncio.sleep(330)
            assert failures(terminal), "silence is no recovery"
        terminal.statuses.clear()
        await asyncio.sleep(12)
        for _ in range(6):
            assert not failures(terminal)
            await asyncio.sleep(5)

    run(tmp_path, script, workers=len(nodes) - 1)


@pytest.mark.parametrize("case", ["one page", "never passed"])
def test_failures_that_the_probe_does_not_confirm_are_no_problem(tmp_path, case):
    async def script(terminal):
        await deploy(terminal, **({"STATUS": 500} if case == "never passed" else {}))
        proxy = terminal.sim.machines["m1"].kernel.proxy
        status = proxy._status
        for _ in range(7):
            proxy._status = lambda _task: 500
            assert await terminal.visit("blog.test") == 500
            proxy._status = status
            await asyncio.sleep(25)
            assert not failures(terminal)

    run(tmp_path, script)


@pytest.mark.parametrize(
    ("route", "volumes"),
    [("", ["data:/data"]), ("", []), (",health=/", [])],
    ids=["writer", "stateless", "health"],
)
def test_a_change_that_makes_nothing_worse_stays_but_is_no_rollback_target(tmp_path, route, volumes):
    async def script(terminal):
        options = {"route": route, "volumes": volumes}
        await deploy(terminal, **options)
        terminal.statuses["blog_web"] = 500
        assert (await deploy(terminal, 2, **options)).count(STILL_FAILS) == 1
        assert (await terminal.type("swarmpy service restart blog_web")).count(STILL_FAILS) == 1
        assert (await deploy(terminal, 3, **options)).count(STILL_FAILS) == 1
        assert "to release 1" in await terminal.type("swarmpy stack rollback --plan blog")
        terminal.statuses.clear()
        await asyncio.sleep(30)
        assert "still fails" not in await deploy(terminal, 4, **options)
        assert "to release 3" in await terminal.type("swarmpy stack rollback --plan blog")
        assert "rolled back" in await deploy(terminal, 5, code=1, STATUS=500, **options)

    run(tmp_path, script)


def test_the_same_holds_for_a_change_behind_the_route(tmp_path):
    async def script(terminal):
        await deploy(terminal)
        terminal.statuses["blog_web"] = 500
        assert (await deploy(terminal, backend=2)).count(STILL_FAILS) == 1
        assert (await terminal.type("swarmpy service update --env-add A=1 blog_php")).count(STILL_FAILS) == 1
        assert STILL_FAILS in await terminal.type("swarmpy stack history --no-trunc blog")

    run(tmp_path, script)


def test_visitors_errors_do_not_undo_a_change_to_a_site_that_has_just_broken(tmp_path):
    async def script(terminal):
        async def visit():
            while True:
                await asyncio.gather(*(terminal.visit("blog.test") for _ in range(3)), asyncio.sleep(0.5))

        await terminal.type("swarmpy service create --name web --route blog.test,port=80,tls=off web:1")
        visitors = asyncio.create_task(visit())
        await asyncio.sleep(60)
        terminal.statuses["web"] = 500
        assert STILL_FAILS in await terminal.type("swarmpy service update --env-add A=1 web")
        visitors.cancel()

    run(tmp_path, script)


def test_the_errors_of_a_failed_update_excuse_nothing(tmp_path):
    async def script(terminal):
        await terminal.type(
            "swarmpy service create --name web --route blog.test,port=80,tls=off "
            "--update-order stop-first --update-failure-action pause web:1"
        )
        await terminal.type("swarmpy service update --env-add STATUS=500 web", 1)
        await asyncio.sleep(40)
        await terminal.type("swarmpy service update --env-add A=1 web", 1)

    run(tmp_path, script)
