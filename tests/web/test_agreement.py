"""The pages say what the API concludes, as the CLI does."""

import re
import zlib

from aiohttp import web
from msgspec.structs import replace
from playwright.async_api import Page, expect

from swarmpy.api.errors import HttpError
from swarmpy.api.resources.logs import mux_frame
from swarmpy.api.volumes import catalog
from swarmpy.features.status.cli.screen import format_report
from swarmpy.model.errors import Unavailable
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Build, Follow, FollowSettings, GitRepository
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.releases import history
from swarmpy.plan.volumes import survey
from swarmpy.ports import TaskLogFrame
from swarmpy.state.changes import Put
from tests.api.conftest import Rig
from tests.api.fakes import NO_LEADER
from tests.features.stacks.api_harness import PATH, deploy, finish
from tests.web.browser import ESCAPED, HOSTILE, act, fits_the_screen, go, open_tab, region, row
from tests.web.conftest import complete_upgrade, serve
from tests.web.shared_browser import MARKS, browser, page, rig

__all__ = ["browser", "page", "rig"]

pytestmark = MARKS

PHONE = {"width": 375, "height": 700}
DATABASE = {
    "Name": "db",
    "Mode": {"Replicated": {"Replicas": 1}},
    "TaskTemplate": {
        "ContainerSpec": {"Image": "db", "Mounts": [{"Type": "volume", "Source": "data", "Target": "/data"}]}
    },
}


async def test_the_overview_has_the_verdict_counts_and_risks_of_status(rig: Rig, page: Page) -> None:
    await deploy(rig, 1)
    rig.control.evolve([Put(replace(history.latest(rig.control.current, "shop"), state="failed"))])
    await rig.create(
        TaskTemplate={"ContainerSpec": {"Image": "i"}, "Placement": {"Constraints": ["node.id==x"]}}
    )
    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Nodes", "host3")
        await act(page, "Drain")
        await go(page, "Overview")
        await expect(region(page, "Nodes")).to_contain_text("2 of 3 ready; host3 drained")
        _, report = await rig.call("GET", "/swarmpy/v1/overview")
        headline, *lines = format_report(report, "", 1000)
        await expect(page.locator(".verdict")).to_have_text(headline)
        await expect(page.locator(".count.alarm")).to_have_text(headline.split()[0])
        assert {one["category"] for one in report["problems"]} == {"open", "event"}
        for name in ("Nodes", "Quorum", "Services"):
            line = next(line for line in lines if line.startswith(name))
            await expect(region(page, name)).to_have_text(name + line.removeprefix(name).strip())
        assert len(report["cluster"]["risks"]) > 1
        await expect(region(page, "Risks").locator("li")).to_contain_text(
            [risk["label"] for risk in report["cluster"]["risks"]]
        )


async def test_a_volume_has_its_size_moves_with_a_drain_and_can_be_out_of_reach(
    rig: Rig, page: Page, monkeypatch
) -> None:
    control = rig.control
    control.evolve([Put(replace(control.current.cluster, volume_affinity="auto"))])
    key = await rig.create(**DATABASE)
    answers = replace(
        survey.next_survey(control.current), volumes=dict.fromkeys(control.current.nodes.rows, ())
    )
    control.evolve(survey.admit(control.current, answers))
    control.settle()
    [task] = control.current.tasks_of(key)
    node = control.current.nodes[task.node_id]

    async def find_volumes(_open, asked, _name, *, sizes):
        if asked.status.state is NodeState.DOWN:
            raise Unavailable("it is down")
        return [LocalVolume(name="data", size=3 << 20 if sizes else None)] * (asked.id == node.id)

    monkeypatch.setattr(catalog, "find_volumes", find_volumes)

    async def drain_says(text: str) -> None:
        await go(page, "Nodes", node.hostname)
        await page.get_by_role("button", name="Drain").click()
        await expect(page.get_by_role("dialog")).to_contain_text(text)
        await page.keyboard.press("Escape")

    await page.set_viewport_size(PHONE)
    async with serve(rig) as url:
        await page.goto(url)
        await drain_says("Volume data moves to another node")
        await go(page, "Volumes")
        await expect(row(page, "data").get_by_text("3 MiB")).to_be_visible()
        assert await fits_the_screen(page)
        control.evolve([Put(replace(node, status=replace(node.status, state=NodeState.DOWN)))])
        await expect(row(page, "data")).to_contain_text(f"{node.hostname}Out of reachdb")
        await drain_says("and moves when that node is back")
    assert control.current.nodes[node.id].view.availability == "active"


async def test_a_rollback_that_changes_nothing_says_so(rig: Rig, page: Page) -> None:
    for version in (1, 2):
        await deploy(rig, version)
    await rig.call("POST", f"{PATH}/rollback", {})
    await finish(rig)
    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Stacks", "shop")
        await row(page, "Release 1").get_by_role("button", name="Roll back to it").click()
        dialog = page.get_by_role("dialog")
        await expect(dialog).to_contain_text("Nothing would change")
        await expect(dialog.get_by_role("button", name="Roll back")).to_be_disabled()
    assert history.latest(rig.control.current, "shop").number == 3


async def test_a_failed_release_leads_to_its_last_lines_and_build_log(
    rig: Rig, page: Page, monkeypatch
) -> None:
    await deploy(rig, 1)
    follow = Follow(
        id="shop",
        branch="main",
        repository=GitRepository(url="https://git.test/a"),
        settings=FollowSettings(),
    )
    build = Build(
        id="b",
        stack="shop",
        number=7,
        commit="abc",
        release=1,
        log=zlib.compress(f"step\n{HOSTILE}".encode()),
    )
    failed = replace(history.latest(rig.control.current, "shop"), state="failed")
    rig.control.evolve([Put(follow), Put(build), Put(failed)])

    async def read_logs(*_):
        return [{"service": "shop_web", "task": "t", "lines": ["no such table"], "problem": ""}]

    monkeypatch.setattr("swarmpy.features.stacks.api.releases.read_logs", read_logs)
    await page.set_viewport_size(PHONE)
    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Stacks", "shop")
        for name, text in (("Last lines", "no such table"), ("Build log", ESCAPED)):
            await row(page, "Failed").get_by_role("button", name=name).press("Enter")
            await expect(page.get_by_role("dialog")).to_contain_text(text)
            assert await fits_the_screen(page)
            await page.keyboard.press("Escape")


async def test_the_banner_names_the_manager_that_is_away_and_since_when(rig: Rig, page: Page) -> None:
    complete_upgrade(rig)
    async with serve(rig) as url:
        await page.goto(url)
        await expect(page.locator(".verdict")).to_have_text("All is well.")
        later = await page.context.new_page()
        rig.control.broken = NO_LEADER
        await expect(page.get_by_role("alert")).to_contain_text("unavailable through host1 since")
        await expect(page.locator(".verdict")).not_to_contain_text("All is well")
        await rig.server.stop()
        await later.goto(url)
        time = await later.evaluate("ms => new Date(ms).toTimeString().slice(0, 8)", rig.clock.now() // 10**6)
        for tab in (page, later):
            banner = re.compile(f"Manager host1 is away since .*{time}.*state at .*{time}")
            await expect(tab.get_by_role("alert")).to_contain_text(banner)
        await rig.server.start(rig.socket)


async def test_the_log_filter_searches_the_history(rig: Rig, page: Page, monkeypatch) -> None:
    key = await rig.create()
    task = rig.control.current.tasks_of(key)[0]
    rig.control.frames = [TaskLogFrame(task.id, task.node_id, key, "stdout", b"recent\n")]

    async def stream(_context, request):
        if request.query["grep"] != "é/old":
            raise HttpError(503, "no node answers")
        details = "io.swarmpy.node.name=gone,io.swarmpy.service.name=web,io.swarmpy.task.slot=9"
        return web.Response(body=mux_frame(1, f"2020-01-02T03:04:05Z {details} an é/old line\n".encode()))

    monkeypatch.setattr("swarmpy.features.history.api.output_log.stream", stream)
    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Services", "web")
        await open_tab(page, "Logs")
        await page.get_by_role("searchbox", name="Filter lines").fill("é/old")
        await expect(page.locator(".line")).to_contain_text(["goneweb.9an é/old line"])
        await page.get_by_role("searchbox", name="Filter lines").fill("recent")
        await expect(page.locator(".notice")).to_have_text(
            "Only the latest lines were searched: no node answers"
        )
        await expect(page.locator(".line .text")).to_have_text(["recent"])
