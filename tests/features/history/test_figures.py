"""From samples to the API, the CLI and the dashboard."""

import asyncio
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from playwright.async_api import expect

from swarmpy.cli.main import main
from swarmpy.features.history.api import record_query
from swarmpy.features.history.manager.record_writer import RecordWriter
from swarmpy.features.history.plan import events, figures, subjects
from swarmpy.model.labels import NAMESPACE_LABEL, ROUTES_LABEL
from swarmpy.model.objects import Release, Service, Task, User
from swarmpy.model.specs import compact_json
from swarmpy.model.streams.records import DAY, HOUR, MINUTE, TICK, Event, MemoryKill, Sample, Use
from swarmpy.sim.fakes.history_records import SimRecords
from swarmpy.state.changes import Delete, Put
from tests.traffic import counts
from tests.web.browser import browser_page, go, region
from tests.web.conftest import serve

MIB = 1 << 20
HOSTILE = "<img src=x onerror=alert(1)>\x1b[2J"


class Past:
    """The service `shop_web` on two nodes. Minutes 0, 1 and 3 are sampled, and a release ran in minute 1."""

    def __init__(self, rig, store):
        self.rig = rig
        self.writer = RecordWriter(store)
        rig.clock.time += 10 * MINUTE
        self.start = rig.clock.time // MINUTE * MINUTE - 5 * MINUTE
        control = rig.control
        self.nodes = list(control.current.nodes)[:2]
        labels = {NAMESPACE_LABEL: "shop", ROUTES_LABEL: "host=shop.test,port=80,tls=off"}
        template = {"ContainerSpec": {"Image": "app"}}
        spec = compact_json({"Name": "shop_web", "Labels": labels, "TaskTemplate": template})
        tasks = [
            Task(
                id=f"t{slot}",
                service_id="web",
                service_name="shop_web",
                slot=slot,
                node_id=node.id,
                template=compact_json(template),
            )
            for slot, node in enumerate(self.nodes, 1)
        ]
        release = Release(
            id="r",
            stack="shop",
            number=1,
            state="succeeded",
            author=HOSTILE,
            ended_at=self.start + 2 * MINUTE - 1,
        )
        cluster = replace(control.current.cluster, history_bytes=MIB, feature_level=4)
        changes = map(Put, (cluster, Service(id="web", name="shop_web", spec=spec), *tasks, release))
        control.current = control.current.with_changes(changes, at=self.start + MINUTE)
        self.writer.add_events([events.of_release(control.current, control.current.releases["r"])])
        self.sample()

    def sample(self):
        for size, node in enumerate(self.nodes, 1):
            use = Use(250_000, 250_000, size * MIB, size * MIB, 4 * MIB)
            for tick in (*range(12), *range(18, 24)):
                requests = {"shop_web": counts(10, errors=5 if tick // 6 == 1 else 0, ms=40)}
                sample = Sample(self.start + tick * TICK, use, {"web": use}, requests)
                self.writer.add_samples(self.rig.clock.time, self.rig.control.current, [(node, sample)])

    async def get(self, path):
        status, body = await self.rig.call("GET", f"/swarmpy/v1/history/{path}")
        assert status == 200, body
        return body

    async def cli(self, *words):
        return await asyncio.to_thread(main, ["-H", f"unix://{self.rig.socket}", *words])


@pytest.fixture
def store(monkeypatch):
    made = SimRecords()
    monkeypatch.setattr("tests.api.server.SimRecords", lambda: made)
    return made


@pytest.fixture
def past(store, rig):
    return Past(rig, store)


@pytest.mark.parametrize("reference", ["shop_web", "shop", "http://shop.test/cart"])
async def test_nodes_add_up_once_and_a_gap_has_no_point(past, reference):
    past.sample()  # as a new leader gets them
    [series] = (await past.get(f"figures?step=60&ref={reference}"))["series"]
    total = series["total"]
    assert (total["cpu_percent"], total["cpu_peak_percent"], total["requests_per_second"]) == (50, 25, 2)
    assert [total[f"memory{part}_bytes"] / MIB for part in ("", "_peak", "_limit")] == [3, 2, 4]
    assert 35 < total["p95_ms"] <= 50
    assert [point["errors"] for point in series["points"]] == [0, 60, 0]
    past.rig.clock.time += 30 * DAY
    [hourly] = (await past.get(f"figures?since=0&ref={reference}"))["series"]
    assert hourly["total"] == total


@given(st.integers(0, 6000), st.integers(0, 6000), st.sampled_from([0, MINUTE, 90 * MINUTE, HOUR]))
def test_spans_cover_a_range_once_with_records_that_exist(one, other, step):
    now = 100 * DAY + 7 * MINUTE + 5
    since, until = sorted((now - one * MINUTE, now - other * MINUTE))
    spans = figures.spans(now, since, until, step)
    assert spans[0].since <= since <= until <= spans[-1].until
    assert all(first.until == second.since for first, second in pairwise(spans))
    assert all(
        span.since >= now - 2 * DAY for span in spans if span.kind == "minutes" and span.since < span.until
    )


async def test_a_node_is_believed_only_about_its_own_tasks_and_the_recent_past(past):
    state = past.rig.control.current.with_changes([Delete("task", "t1")])
    now = past.start
    sample = Sample(now, None, {"web": Use(1)}, {"unknown": counts(1)}, (MemoryKill(now, "web", "t2"),))
    assert figures.checked(now, state, past.nodes[0], sample) == Sample(now)
    assert figures.checked(now, state, past.nodes[0], Sample(now + TICK)) is None
    assert figures.checked(now, state, past.nodes[0], Sample(now - DAY)) is None


async def test_a_removed_service_keeps_its_past_but_not_for_the_next_owner(past, monkeypatch):
    control = past.rig.control
    lost = Event(
        kind=events.NODE_DOWN,
        subject=subjects.of_node(past.nodes[0]),
        at=past.start,
        end=past.start,
        text="down",
    )
    past.writer.add_events([replace(lost, services=(subjects.of_service(control.current.services["web"]),))])
    control.current = control.current.with_changes([Delete("service", "web")])
    assert len((await past.get("figures?ref=shop_web"))["series"]) == 1
    assert len((await past.get("timeline?ref=shop_web"))["entries"]) == 2
    for stack, created_at in (("shop", past.rig.clock.time), ("blog", 0)):
        user = User(id="u", name="u", role="viewer", stacks=(stack,), created_at=created_at)
        monkeypatch.setattr(record_query, "restricted_user", lambda user=user: user)
        seen = await past.get("figures")
        assert {one["total"]["requests"] for one in seen["series"]} == {0}
        assert "shop" not in f"{seen} {await past.get('timeline')}"


async def test_the_commands_show_a_succeeded_release_that_failed_half_of_its_requests(past, capfd):
    assert await past.cli("explain", "--since", "0", "shop") == 0
    assert await past.cli("stack", "history", "shop") == 0
    assert await past.cli("stats", "--since", "0", "shop_web") == 0
    out = capfd.readouterr().out
    assert "release 1 succeeded" in out
    assert out.count("60 of 120") == 2
    assert "2MiB / 4MiB" in out
    assert "TOTAL MEM" in out
    assert "TASK MEM PEAK / LIMIT" in out
    assert "\x1b" not in out


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("explain", "requires 1 argument"),
        ("explain --until 1h web", "--until needs --since"),
        ("explain --since yesterday", "Use an age (90m, 12h, 7d)"),
        ("explain --since 0 typo", "no service, stack, node or route matches 'typo'"),
        ("stats --since 1h --until 2h", "swap them"),
        ("stats --since 1h --step 5s", "by the minute"),
    ],
)
async def test_bad_input(past, capfd, monkeypatch, command, error):
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    assert await past.cli(*command.split()) == 1
    assert error in capfd.readouterr().err


@pytest.mark.browser
@pytest.mark.slow
async def test_the_dashboard_draws_gaps_and_marks_and_keeps_text_as_text(past):
    async with serve(past.rig) as url, browser_page(viewport={"width": 375, "height": 700}) as page:
        await page.goto(url)
        await go(page, "Services", "shop_web")
        memory = region(page, "Memory")
        await expect(memory.locator(".figure")).to_have_text("2 MiB at most, of 4 MiB")
        await expect(memory.locator(".line")).to_have_count(2)
        await expect(region(page, "Timeline")).to_contain_text("<img src=x onerror=alert(1)>\\x1b[2J")
        assert await page.evaluate("document.documentElement.scrollWidth <= innerWidth")
        await memory.locator(".mark").click()
        await expect(region(page, "Logs")).to_be_visible()
        assert page.url.endswith(f"shop_web,{past.start // 10**9},{past.start // 10**9 + 120}")


@pytest.mark.browser
@pytest.mark.slow
async def test_the_disk_card_shows_the_peak_and_the_keyboard_reads_a_chart(past):
    node = past.nodes[0]
    for tick, size in enumerate((1, 9, 2), 24):
        sample = Sample(past.start + tick * TICK, Use(disk=size * MIB, disk_limit=10 * MIB))
        past.writer.add_samples(past.rig.clock.time, past.rig.control.current, [(node, sample)])
    async with serve(past.rig) as url, browser_page() as page:
        await page.goto(url)
        await go(page, "Nodes", node.hostname)
        disk = region(page, "Disk")
        await expect(disk.locator(".figure")).to_have_text("9 MiB at most, of 10 MiB")
        await disk.locator(".interval[tabindex='0']").press("ArrowLeft")
        await expect(disk.locator(".tip:visible")).to_have_count(1)
        await expect(disk.locator(".interval").nth(-2)).to_be_focused()


async def test_a_kill_at_the_limit_is_the_peak_even_if_no_sample_saw_the_task(past):
    at = past.start + 4 * MINUTE
    sample = Sample(at, kills=(MemoryKill(at, "web", "t1", 4 * MIB),))
    past.writer.add_samples(past.rig.clock.time, past.rig.control.current, [(past.nodes[0], sample)])
    [series] = (await past.get("figures?step=60&ref=shop_web"))["series"]
    for found, average in ((series["total"], 3 * MIB), (series["points"][-1], None)):
        assert found["memory_peak_bytes"] == found["memory_limit_bytes"] == 4 * MIB
        assert found["memory_bytes"] == average
