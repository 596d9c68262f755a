"""The pages in Chromium, against an in-memory cluster."""

import re

import pytest
from msgspec.structs import replace
from playwright.async_api import Page, expect

from swarmpy.api.volumes import catalog
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import (
    Build,
    Follow,
    FollowSettings,
    GitRepository,
    JobRun,
    JobRuns,
    Replica,
    ReplicatedVolume,
    Repository,
    Snapshot,
    SnapshotSettings,
    TaskStatus,
    VersionFigures,
    VolumeSnapshot,
)
from swarmpy.model.streams.disks import DiskUsage, NodeUsage
from swarmpy.model.streams.traffic import Traffic, Versions
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.admission.network import initial_ingress
from swarmpy.plan.volumes.mounts import new_volume
from swarmpy.ports import TaskLogFrame
from swarmpy.state.changes import Put
from tests.api.conftest import Rig
from tests.api.fakes import NO_LEADER
from tests.features.stacks.api_harness import deploy
from tests.traffic import counts
from tests.web.browser import (
    ESCAPED,
    HOSTILE,
    SECTIONS,
    act,
    fits_the_screen,
    go,
    open_tab,
    region,
    row,
)
from tests.web.conftest import complete_upgrade, serve, update_service
from tests.web.shared_browser import MARKS, browser, page, rig

__all__ = ["browser", "page", "rig"]

pytestmark = MARKS


async def test_text_from_users_stays_text_and_fits_a_phone(rig: Rig, page: Page) -> None:
    control, node = rig.control, next(iter(rig.control.current.nodes))
    control.evolve([Put(replace(node, description=replace(node.description, hostname=HOSTILE)))])
    key = await rig.create(
        Labels={HOSTILE: HOSTILE, "com.docker.stack.namespace": HOSTILE, "long": "x" * 300}
    )
    task = control.current.tasks_of(key)[0]
    control.evolve([Put(replace(task, status=TaskStatus(state=TaskState.FAILED, err=HOSTILE)))])
    control.settle()
    data = f"\x1b[31mred\x1b[0m {HOSTILE}\n".encode()
    control.frames = [TaskLogFrame(task.id, node.id, key, "stdout", data)]
    await page.set_viewport_size({"width": 375, "height": 700})

    async def shows_text(selector: str) -> None:
        await expect(page.locator(f"main {selector}", has_text=ESCAPED).first).to_be_visible()
        assert await page.locator("main img").count() == 0
        assert not re.search("[\x1b\x07\u202e]", await page.content())
        assert await fits_the_screen(page)

    async with serve(rig) as url:
        await page.goto(url)
        await shows_text(".placement")
        await go(page, "Nodes", ESCAPED)
        await shows_text("h1")
        await go(page, "Stacks", ESCAPED)
        await expect(row(page, "web")).to_contain_text("Failing")
        await go(page, "Services", "web")
        await shows_text(".error-text")
        for tab, selector in (("Explain", "td"), ("Settings", "dd"), ("Logs", ".text")):
            await open_tab(page, tab)
            await shows_text(selector)
        await expect(page.locator(".text")).to_have_text(f"red {ESCAPED}")
        await go(page, "Overview")
        await shows_text(".event")
        for section in SECTIONS:
            await go(page, section)
            assert await fits_the_screen(page), section


async def test_doctor_shows_findings_with_their_fixes_and_checks_again(rig: Rig, page: Page) -> None:
    await rig.create(
        TaskTemplate={"ContainerSpec": {"Image": "i"}, "Placement": {"Constraints": ["node.hostname==host2"]}}
    )
    async with serve(rig) as url:
        await page.goto(url)
        await page.get_by_role("link", name="Check for risks").click()
        finding = page.get_by_role("listitem").filter(has_text="Would stay down: constraint")
        await expect(finding).to_contain_text("Without host2, 0 of 2 tasks would run")
        await expect(finding).to_contain_text("Fix: let another node satisfy its constraints")
        await expect(page.locator("main footer")).to_contain_text("reservations")
        await update_service(rig, "web", Mode={"Replicated": {"Replicas": 0}})
        await page.get_by_role("button", name="Check again").click()
        await expect(finding).to_have_count(0)


async def test_node_cards_show_real_usage(rig: Rig, page: Page, monkeypatch: pytest.MonkeyPatch) -> None:
    disks = (
        DiskUsage(owner="swarmpy", path="/s", used_bytes=1, free_bytes=9),
        DiskUsage(
            owner="engine", path="/d", used_bytes=9 << 30, free_bytes=1 << 30, used_inodes=1, free_inodes=3
        ),
    )

    async def read_usage(*_: object) -> NodeUsage:
        return NodeUsage(cpu_percent=37, memory_used_bytes=1 << 30, memory_total_bytes=4 << 30, disks=disks)

    monkeypatch.setattr("swarmpy.features.disks.streams.read_usage", read_usage)
    async with serve(rig) as url:
        await page.goto(url)
        await page.get_by_role("link", name="Nodes").first.click()
        for text in ("CPU used37%", "1 GiB / 4 GiB", "Disk used90%, 1 GiB free", "Inodes used25%, 3 free"):
            await expect(page.locator("section.node").first).to_contain_text(text)
        await page.locator("section.node h2 a").first.click()
        await expect(page.locator("div.node")).to_contain_text("CPU used37%")


async def test_keyboard_filter_and_focus_across_live_updates(rig: Rig, page: Page) -> None:
    for number in range(1, 56):
        await rig.create(Name=f"app{number}", Mode={"Replicated": {"Replicas": 0}})
    async with serve(rig) as url:
        await page.goto(url)
        await expect(page.locator("h1")).to_have_text("Overview")
        await page.keyboard.type("gs")
        await expect(page.locator("tbody tr")).to_have_count(50)
        await page.get_by_role("button", name="Next").click()
        await expect(page.locator(".pager")).to_contain_text("51–55 of 55")
        await page.keyboard.type("/app5")
        await expect(page.locator("tbody tr")).to_have_count(7)
        await rig.create(Name="app500")
        await expect(page.locator("tbody tr")).to_have_count(8)
        await expect(page.get_by_role("searchbox")).to_be_focused()
        await page.get_by_role("button", name="Tasks").click()
        await expect(page.locator("th[aria-sort]")).to_have_text("Tasks")
        await page.keyboard.type("jjk")
        await expect(row(page, "app5")).to_be_focused()
        await update_service(rig, "app5", Mode={"Replicated": {"Replicas": 3}})
        await expect(page.locator("tbody tr").last).to_contain_text("3/3")
        await expect(row(page, "app5")).to_be_focused()
        await page.keyboard.press("Enter")
        await expect(page.locator("h1")).to_have_text("app5")

        scale = page.get_by_role("button", name="Scale")
        await scale.press("Enter")
        await expect(page.get_by_label("Replicas")).to_be_focused()
        await page.keyboard.type("7")
        await update_service(rig, "app5", Mode={"Replicated": {"Replicas": 4}})
        await expect(region(page, "Rollout")).to_contain_text("4 of 4")
        await page.keyboard.press("Enter")
        await expect(region(page, "Rollout")).to_contain_text("7 of 7")
        await expect(scale).to_be_focused()


async def test_enter_submits_the_sign_in_form(rig: Rig, page: Page) -> None:
    async with serve(rig) as url:
        await page.goto(url)
        await expect(page.locator("h1")).to_have_text("Overview")
        await page.evaluate("""async () => {
          const [{ patch }, { signInPage }] = [await import("./dom.js"), await import("./views/sign-in.js")];
          patch(document.body.appendChild(document.createElement("div")), [signInPage()]);
        }""")
        await page.get_by_label("Token").fill("SWMUSR-1-wrong")
        await page.keyboard.press("Enter")
        assert await page.get_by_label("Token").input_value() == ""  # submitting resets the form


async def test_actions_need_confirmation_and_show_errors(rig: Rig, page: Page) -> None:
    key = await rig.create()
    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Services", "web")
        await expect(page.get_by_role("button", name="Roll back")).to_have_count(0)
        await page.get_by_role("button", name="Restart").click()
        await page.get_by_role("button", name="Cancel").click()
        await act(page, "Scale", replicas=3)
        assert len(rig.control.commands) == 2
        await page.get_by_role("button", name="Roll back").click()
        dialog = page.get_by_role("dialog")
        await expect(dialog.locator("td")).to_have_text(["Replicas", "3", "2"])
        await update_service(rig, key, Labels={"a": "b"})
        await dialog.get_by_role("button", name="Roll back").click()
        await expect(dialog.get_by_role("alert")).to_contain_text("has changed meanwhile")
        await page.keyboard.press("Escape")
        await act(page, "Restart")
        assert rig.control.current.services[key].view.task_template.force_update == 1
        await go(page, "Nodes", "host2")
        await act(page, "Drain", shows="web")
        await expect(region(page, "Tasks")).to_contain_text("No tasks")
        await act(page, "Activate")
        await expect(page.locator(".title .badge")).to_have_text("Ready")


@pytest.mark.full
async def test_empty_disconnected_and_read_only_states(rig: Rig, page: Page) -> None:
    alert = page.get_by_role("alert")
    complete_upgrade(rig)
    async with serve(rig, read_only=True) as url:
        await page.goto(url.partition("#")[0])
        await expect(alert).to_contain_text("Access token needed")
        await page.goto(url)
        await expect(region(page, "Problems")).to_contain_text("No problems")
        assert "token" not in page.url
        assert await page.context.cookies() == []
        await page.reload()
        for section in ("Stacks", "Routes", "Secrets", "Volumes", "Snapshots", "Events", "Services"):
            await go(page, section)
            await expect(page.locator(".empty strong")).to_contain_text(
                "turned off" if section == "Snapshots" else "No "
            )

        await rig.server.stop()
        await expect(alert).to_contain_text("Manager host1 is away since")
        await rig.server.start(rig.socket)
        await rig.create()
        await go(page, "Services", "web")
        await expect(alert).to_have_count(0)
        await expect(page.locator(".page-header button")).to_have_count(0)
        rig.control.broken = NO_LEADER
        await expect(alert).to_contain_text("does not have a leader")
        await expect(page.locator("h1")).to_have_text("web")
        rig.control.broken = None
        await expect(alert).to_have_count(0)
        await rig.call("DELETE", "/services/web")
        await expect(page.locator("main")).to_contain_text("No such service")
    await expect(alert).to_contain_text("Disconnected from the dashboard")


async def test_theme_follows_the_system_until_it_is_switched(rig: Rig, page: Page) -> None:
    light, dark, body = "rgb(245, 246, 249)", "rgb(14, 17, 23)", page.locator("body")
    async with serve(rig) as url:
        await page.goto(url)
        await expect(body).to_have_css("background-color", light)
        await page.emulate_media(color_scheme="dark")
        await expect(body).to_have_css("background-color", dark)
        await page.get_by_role("button", name="Switch between light and dark").click()
        await page.reload()
        await expect(body).to_have_css("background-color", light)


async def test_logs_follow_pause_and_filter(rig: Rig, page: Page) -> None:
    key = await rig.create()
    task = rig.control.current.tasks_of(key)[0]

    def write(text: str) -> None:
        rig.control.follow.put_nowait(TaskLogFrame(task.id, task.node_id, key, "stdout", text.encode()))

    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Services", "web")
        await open_tab(page, "Logs")
        await expect(region(page, "Logs")).to_contain_text("No output yet")
        write("".join(f"line {number}\n" for number in range(1, 1201)))
        last = page.locator(".line").last
        await expect(last).to_contain_text(f"web.{task.slot}line 1200")
        await expect(last).to_be_in_viewport()
        assert await page.locator(".line").count() == 1000
        follow = page.get_by_role("button", name="Follow")
        # As when a redraw cancels the scroll, these events scroll nothing.
        for event, fields in (("keydown", {"key": "PageUp"}), ("wheel", {"deltaY": -100})):
            await page.get_by_role("log").dispatch_event(event, fields)
            await follow.click()
            await expect(page.get_by_role("button", name="Pause")).to_be_visible()
        await page.get_by_role("log").press("Home")
        await expect(follow).to_be_visible()
        await expect(page.get_by_role("log")).to_have_js_property("scrollTop", 0)
        write("newest\n")
        await follow.click()
        await expect(last).to_contain_text("newest")
        await page.get_by_role("searchbox").fill("line 777")
        await expect(page.locator(".line .text")).to_have_text(["line 777"])
        await open_tab(page, "Overview")
        await rig.control.readers(0)


async def test_scheduled_and_held_services(rig: Rig, page: Page) -> None:
    key = await rig.create(Name="job", Mode={"ReplicatedJob": {}}, Labels={"io.swarmpy.schedule": "@daily"})
    await rig.create(Labels={"io.swarmpy.depends-on": "migrate:completed"})
    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Services")
        await expect(row(page, "job")).to_contain_text("Scheduled")
        await expect(row(page, "web")).to_contain_text("Start blocked")
        failed = JobRuns(history=(JobRun(number=1, state="failed", reason="exit code 3"),))
        rig.control.evolve([Put(replace(rig.control.current.services[key], runs=failed))])
        await expect(row(page, "job")).to_contain_text("Last run failed")
        await rig.create(Name="migrate", Mode={"ReplicatedJob": {}})
        await expect(row(page, "web")).to_contain_text("Waiting to start")
        await go(page, "Services", "web")
        await expect(page.locator("main")).to_contain_text("Waiting for migrate to complete: 0/1 completed")


async def test_stack_page_shows_releases_and_rolls_back(rig: Rig, page: Page) -> None:
    await deploy(rig, 1, Message=HOSTILE)
    await deploy(rig, 2, Message="second")
    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Stacks", "shop")
        await expect(region(page, "Releases")).to_contain_text(ESCAPED)
        await row(page, "second").get_by_role("button", name="Changes").click()
        await expect(page.get_by_role("dialog")).to_contain_text("app:1")
        assert "hidden-" not in await page.content()
        await page.get_by_role("button", name="Close").click()
        await act(page, "Roll back", shows="app:1")
        await expect(region(page, "Releases")).to_contain_text("Rollback to 1")
    assert rig.control.current.service_named("shop_web").view.task_template.container.image == "app:1"


async def test_stack_page_shows_the_commit_that_it_follows(rig: Rig, page: Page) -> None:
    await deploy(rig, 1)
    repository = GitRepository(url="https://git.test/shop.git", token="hidden-token")
    follow = Follow(id="shop", branch="main", repository=repository, settings=FollowSettings())
    build = Build(id="b", stack="shop", number=1, commit="abcdef012", author="Test Author", subject=HOSTILE)
    rig.control.evolve([Put(follow), Put(build)])
    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Stacks", "shop")
        await expect(page.get_by_text("commit abcdef0 by Test Author")).to_contain_text(
            "Follows main of https://git.test/shop.git"
        )
        assert "hidden-" not in await page.content()


async def test_a_canary_is_shown_with_its_traffic_and_steered(rig: Rig, page: Page) -> None:
    control, labels = (
        rig.control,
        {"io.swarmpy.canary": "10%,50%", "io.swarmpy.routes": "a.test,port=80,tls=off"},
    )
    control.evolve(
        [Put(initial_ingress(control.current.cluster, 0))] * (not control.current.ingress_network())
    )
    key = await rig.create(Labels=labels)
    control.recent_traffic = Traffic({"web": Versions(counts(90, ms=40), counts(10, 4, ms=40))}, {}, 4.0)

    async def release(image: str) -> None:
        await update_service(rig, key, TaskTemplate={"ContainerSpec": {"Image": image}})
        await expect(region(page, "Canary")).to_contain_text(image)

    await page.set_viewport_size({"width": 375, "height": 700})
    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Services", "web")
        for name, figure in (("Requests", "25/s"), ("Errors (5xx)", "4%"), ("Latency (p95)", "49.2 ms")):
            await expect(region(page, name).locator(".figure")).to_have_text(figure)
        await release("app:2")
        service = control.current.services[key]
        judged = replace(service.canary, reason=HOSTILE, candidate=VersionFigures(requests=10, errors=4))
        control.evolve([Put(replace(service, canary=judged))])
        await expect(region(page, "Canary")).to_contain_text(ESCAPED)
        await expect(row(page, "Canary").first).to_contain_text("4 (40%)")
        assert await fits_the_screen(page)
        for verb in ("Pause", "Resume", "Next step"):
            await act(page, verb)
        await expect(region(page, "Canary")).to_contain_text("step 2 of 2")

        await page.get_by_role("button", name="Promote").click()
        await release("app:3")
        await page.get_by_role("dialog").get_by_role("button", name="Promote").click()
        await expect(page.get_by_role("alert").filter(has_text="changed meanwhile")).to_be_visible()
        await page.get_by_role("button", name="Cancel").click()
        await act(page, "Abort")
        await expect(region(page, "Last canary")).to_contain_text("Aborted")
        await release("app:4")
        await act(page, "Promote")
        await expect(region(page, "Last canary")).to_contain_text("Promoted")


async def test_volumes_show_both_copies_and_a_resync(rig: Rig, page: Page, monkeypatch) -> None:
    first, second = list(rig.control.current.nodes)[:2]
    copies = (
        Replica(id="a", node_id=first.id, current=True),
        Replica(id="b", node_id=second.id, state="syncing", progress=40),
    )
    volume = ReplicatedVolume(id="v", name="data", size=1 << 30, phase="replicated", copies=copies)
    rig.control.evolve([Put(volume)])

    async def list_nodes(*_, **__) -> catalog.Listing:
        return catalog.Listing([], [])

    monkeypatch.setattr(catalog, "list_nodes", list_nodes)
    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Volumes")
        await expect(row(page, first.hostname)).to_contain_text(re.compile("Replicated.*primary, current"))
        await expect(row(page, second.hostname)).to_contain_text(re.compile("secondary.*40%"))


async def test_volumes_show_their_last_good_snapshot(rig: Rig, page: Page, monkeypatch) -> None:
    state = rig.control.current
    node, lost = list(state.nodes)[:2]
    entries = (
        VolumeSnapshot(name="good", node_id=node.id, taken_at=10**18),
        VolumeSnapshot(name="bad", node_id=node.id, error="no room"),
        VolumeSnapshot(name="stranded", node_id=lost.id, taken_at=10**18, error="down"),
    )
    settings = SnapshotSettings(repository=Repository(location="/backups", password="secret"))
    rig.control.evolve(
        [
            Put(replace(state.cluster, snapshots=settings)),
            Put(Snapshot(id="s", state="partial", restic_id="r", errors=("no room",), volumes=entries)),
            Put(new_volume(state, "stranded", lost.id)),
        ]
    )

    async def list_nodes(*_, **__) -> catalog.Listing:
        return catalog.Listing(
            [catalog.Copy(node, LocalVolume(name=name)) for name in ("good", "bad")], [(lost, "down")]
        )

    monkeypatch.setattr(catalog, "list_nodes", list_nodes)
    async with serve(rig) as url:
        await page.goto(url)
        await expect(region(page, "Problems")).to_contain_text("Snapshot partial")
        await go(page, "Volumes")
        await expect(row(page, "bad")).to_contain_text("Latest failed")
        await expect(row(page, "good")).not_to_contain_text(re.compile("None|failed"))
        await expect(row(page, "stranded")).to_contain_text(re.compile("Out of reach.*ago.*Latest failed"))
        await expect(row(page, "good").locator(".command")).to_have_text(
            f"swarmpy snapshot restore --overwrite --from {node.hostname} good"
        )
