"""A site with few visitors that breaks without a change, through the CLI on a simulated cluster."""

import asyncio
import json
from itertools import product

import pytest

from swarmpy.features.routes.plan.health_problems import health_problems
from swarmpy.model.specs import SECOND
from swarmpy.plan.problem_types import MINUTE, Facts
from tests.sim.selection import sample
from tests.transcripts.terminal import run

STILL_FAILS = "the site still fails: GET blog.test/ got status 500"
DEPLOY = "swarmpy stack deploy --resolve-image never -c compose.yaml blog"


async def deploy(
    terminal, setting=1, *, backend=1, route="", code=0, volumes=("data:/data",), checked=False, **variables
):
    web = {
        "image": "web:1",
        "environment": {"SETTING": setting, **variables},
        "volumes": volumes,
        "depends_on": ["php"],
        "x-routes": [f"blog.test,port=80,tls=off{route}"],
    }
    if checked:
        web["healthcheck"] = {"test": ["CMD", "true"], "interval": "5s"}
    services = {"web": web, "php": {"image": "php:1", "environment": {"SETTING": backend}}}
    (terminal.folder / "compose.yaml").write_text(
        json.dumps({"services": services, "volumes": {"data": None}})
    )
    return await terminal.type(DEPLOY, code)


def failures(terminal):
    return [one for health in terminal.state.route_health for one in health.failures]


def notification_delays(terminal, seconds):
    now = failures(terminal)[0].since + seconds * SECOND
    facts = Facts(now, now, terminal.state, None, frozenset(), {})
    return [problem.delay for problem in health_problems(facts)]


async def visits(terminal, count, nodes=("m1",)):
    for number in range(count):
        await terminal.visit("blog.test", nodes[number % len(nodes)])
        await asyncio.sleep(25)


@pytest.mark.parametrize(
    ("nodes", "checked"), [(("m1",), False), (("m1", "w1", "w2"), False), (("m1",), True)]
)
def test_the_probe_begins_and_ends_the_problem(tmp_path, nodes, checked):
    async def script(terminal):
        await deploy(terminal, checked=checked)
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


@pytest.mark.parametrize(
    ("case", "checked"),
    sample(product(["one page", "never passed"], [False, True]), ("one page", True), ("never passed", False)),
)
def test_failures_that_the_probe_does_not_confirm_are_no_problem(tmp_path, case, checked):
    async def script(terminal):
        await deploy(terminal, checked=checked, **({"STATUS": 500} if case == "never passed" else {}))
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


@pytest.mark.parametrize(
    ("change", "checked"),
    sample(
        [("web", False), ("php", False), ("restart", False), ("web", True), ("php", True)],
        ("web", False),
        ("restart", False),
        ("php", True),
    ),
)
def test_a_warning_is_a_problem_until_the_site_works(tmp_path, change, checked):
    async def script(terminal):
        await deploy(terminal, checked=checked)
        for _ in range(12):  # these successes say nothing about the time after the warning
            await asyncio.gather(terminal.visit("blog.test"), asyncio.sleep(2))
        terminal.statuses["blog_web"] = 500
        if change == "restart":
            output = await terminal.type("swarmpy service restart blog_web")
        else:
            output = await deploy(
                terminal, **{"setting" if change == "web" else "backend": 2}, checked=checked
            )
        assert STILL_FAILS in output
        assert "GET blog.test/ got status 500" in await terminal.type("swarmpy status", 1)
        (recorded,) = failures(terminal)
        assert notification_delays(terminal, 30) == [MINUTE]
        assert notification_delays(terminal, 60) == [0]
        await asyncio.sleep(90)
        assert failures(terminal) == [recorded]
        terminal.statuses.clear()
        await asyncio.sleep(12)
        assert "All is well" in await terminal.type("swarmpy status")
        settings = {"setting": 2 if change == "web" else 1, "backend": 3}
        assert "still fails" not in await deploy(terminal, **settings, checked=checked)
        assert not failures(terminal)

    run(tmp_path, script)


def test_the_problem_outlasts_a_change_without_a_task_and_ends_with_one_that_repairs(tmp_path):
    async def script(terminal):
        await deploy(terminal)
        terminal.statuses["blog_web"] = 500
        await deploy(terminal, 2)
        recorded = failures(terminal)
        terminal.start = lambda _container: 20
        await deploy(terminal, 3)
        assert failures(terminal) == recorded
        assert "Warning" not in await deploy(terminal, 4, STATUS=200)
        assert "All is well" in await terminal.type("swarmpy status")

    run(tmp_path, script)


def test_visitors_who_are_served_end_the_problem(tmp_path):
    async def script(terminal):
        await deploy(terminal)
        terminal.statuses["blog_web"] = 500
        await deploy(terminal, 2)
        terminal.sim.machines["m1"].kernel.proxy._status = lambda _task: 200
        for _ in range(40):
            await asyncio.gather(terminal.visit("blog.test"), asyncio.sleep(1))
        assert not failures(terminal)

    run(tmp_path, script)


@pytest.mark.parametrize("checked", [False, True], ids=["probed", "health check"])
@pytest.mark.parametrize("pause", [0.5, 25], ids=["busy", "quiet"])
def test_changes_to_a_healthy_site_raise_nothing(tmp_path, pause, checked):
    async def script(terminal):
        async def visit():
            while True:
                await asyncio.gather(terminal.visit("blog.test"), asyncio.sleep(pause))
                seen.extend(failures(terminal))

        seen = []
        await deploy(terminal, checked=checked)
        visitors = asyncio.create_task(visit())
        for setting, backend in ((2, 1), (2, 2), (3, 3)):
            assert "Warning" not in await deploy(terminal, setting, backend=backend, checked=checked)
            assert "All is well" in await terminal.type("swarmpy status")
        visitors.cancel()
        assert not seen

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
