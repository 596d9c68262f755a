"""The page of snapshots, in Chromium."""

import pytest
from msgspec.structs import replace
from playwright.async_api import Browser, Page, expect

from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model.objects import (
    Repository,
    Snapshot,
    SnapshotScope,
    SnapshotSettings,
    VolumeSnapshot,
    VolumeUser,
)
from swarmpy.model.snapshots import MANIFEST, ResticSnapshot
from swarmpy.model.specs import SECOND
from swarmpy.plan.releases import history
from swarmpy.plan.volumes.mounts import new_volume
from swarmpy.state.changes import Put
from tests.api.conftest import Rig
from tests.features.stacks.api_harness import deploy
from tests.web.browser import ESCAPED, HOSTILE, fits_the_screen, go, new_page, region, row
from tests.web.conftest import serve
from tests.web.shared_browser import MARKS, browser, page, rig
from tests.web.visitor import visit

__all__ = ["browser", "page", "rig"]
pytestmark = MARKS

YEAR_2020 = 1577836800 * SECOND


class Storage:
    """The repository's listing: the manifests of these snapshots, or an error."""

    def __init__(self) -> None:
        self.keys: list[str] = []
        self.error = ""

    def in_cluster(self, _control: object) -> Storage:
        return self

    async def snapshots(self, _repository: Repository, host: str) -> list[ResticSnapshot]:
        if self.error:
            raise ResticError(self.error)
        tags = (MANIFEST, "complete", "volumes=3", "size=2048")
        return [
            ResticSnapshot(id=f"r{key}", time=YEAR_2020, host=host, tags=(*tags, f"snapshot={key}"))
            for key in self.keys
        ]


@pytest.fixture
def storage(monkeypatch: pytest.MonkeyPatch) -> Storage:
    made = Storage()
    monkeypatch.setattr("tests.api.server.restic", lambda: made)
    return made


def configure(rig: Rig, **fields: object) -> None:
    settings = SnapshotSettings(repository=Repository(location="/backups", password="hunter2"), **fields)
    rig.control.evolve([Put(replace(rig.control.current.cluster, snapshots=settings))])


@pytest.mark.full
async def test_snapshots_and_volumes_appear_as_they_are_stored(
    rig: Rig, page: Page, storage: Storage
) -> None:
    node, now = next(iter(rig.control.current.nodes)), rig.clock.now()
    volumes = (
        VolumeSnapshot(name="good", node_id=node.id, taken_at=now, size=3 << 20, restic_id="0123456789"),
        VolumeSnapshot(name="bad", node_id=node.id, error="no room"),
        VolumeSnapshot(name="gone", node_id="lost", node_name="w9", taken_at=YEAR_2020, retired=True),
    )
    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Snapshots")
        await expect(page.locator("main")).to_contain_text("Snapshots are turned off")
        configure(rig, keep={"daily": 7})
        await expect(region(page, "History")).to_contain_text("No snapshots yet")
        await expect(region(page, "Settings")).to_contain_text("Repository/backupsScheduleNoneKeepdaily=7")

        storage.keys = ["old", "new"]
        latest = Snapshot(id="new", state="partial", restic_id="rnew", started_at=now, ended_at=now)
        rig.control.evolve([Put(replace(latest, errors=("no room",), volumes=volumes))])
        await expect(region(page, "History").locator(".badge")).to_have_text(["Partial", "Complete"])
        await expect(row(page, "old")).to_contain_text("2020-01-01 00:00:00 UTCCompleteSnapshot32 KiB")
        await expect(row(page, "good")).to_contain_text("3 MiB01234567")
        await expect(row(page, "bad")).to_contain_text(f"no room{node.hostname}FailedNever")
        await expect(row(page, "gone")).to_contain_text("w9Retired")

        await go(page, "Overview")
        await region(page, "Problems").get_by_role("link", name="Snapshots").first.click()
        await expect(page.locator("h1")).to_have_text("Snapshots")


async def test_an_unreadable_repository_is_not_shown_as_empty(rig: Rig, page: Page, storage: Storage) -> None:
    storage.error = HOSTILE
    configure(rig, suspended=True, exclude=(HOSTILE + "x" * 200,))
    await page.set_viewport_size({"width": 375, "height": 700})
    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Snapshots")
        await expect(page.locator(".notice")).to_contain_text(["--resume", f"cannot be read: {ESCAPED}"])
        await expect(region(page, "History")).to_contain_text("No snapshots could be listed")
        await expect(region(page, "Settings")).to_contain_text(ESCAPED)
        assert await page.locator("main img").count() == 0
        assert await fits_the_screen(page)


async def test_no_credential_reaches_the_page(rig: Rig, storage: Storage) -> None:
    configure(rig)
    async with visit(rig) as visitor:
        for path in ("snapshots", "snapshot-settings"):
            _, reply = await visitor.call("GET", path)
            assert reply["settings"]["location"] == "/backups"
            assert "hunter2" not in str(reply)


async def test_a_stack_lists_its_snapshots_with_their_reason_and_release(
    rig: Rig, page: Page, storage: Storage
) -> None:
    await deploy(rig, 1)
    await deploy(rig, 2)
    configure(rig)
    state = rig.control.current
    node = next(iter(state.nodes))
    began = history.latest(state, "shop").created_at + SECOND
    users = (VolumeUser("shop_web", 1),)
    volume = replace(new_volume(state, "shop_data", node.id), users=users, created_at=began - SECOND)
    ours, theirs = (((name, node.id),) for name in ("shop_data", "bank_data"))
    scopes = {
        "wholecluster": None,
        "beforerelease": SnapshotScope(reason="release", stack="shop", release=2, volumes=ours),
        "anotherstack": SnapshotScope(reason="request", stack="bank", volumes=theirs),
    }
    storage.keys = list(scopes)
    runs = [
        Snapshot(
            id=key, state="complete", restic_id="r", started_at=began + (0 if scope else SECOND), scope=scope
        )
        for key, scope in scopes.items()
    ]
    rig.control.evolve([Put(volume), *map(Put, runs)])
    await page.set_viewport_size({"width": 375, "height": 700})
    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Stacks", "shop")
        listed = region(page, "Snapshots")
        await expect(listed.locator("td:nth-child(2)")).to_have_text(
            ["Of the whole cluster", "Before release 2"]
        )
        await expect(listed.locator("td:nth-child(3)")).to_have_text(["2", "1"])
        await expect(listed.get_by_role("button", name="Return")).to_have_count(2)
        assert await fits_the_screen(page)
    async with serve(rig, read_only=True) as url:
        await page.goto(url)
        await go(page, "Stacks", "shop")
        await expect(listed.locator(".command")).to_have_text(
            [f"swarmpy stack rollback --data --at {key} shop" for key in ("wholecluster", "beforereleas")]
        )


async def test_a_refused_return_has_local_times_and_no_flags(rig: Rig, browser: Browser) -> None:
    message = (
        "the release of 2027-01-09T23:30:00Z is not on record, so nothing was changed. If the present code can "
        "read the data of that time, return the data alone with 'swarmpy stack rollback --data --at 1f --to 2 shop'"
    )
    async with serve(rig) as url, new_page(browser, timezone_id="Asia/Tokyo") as page:
        await page.goto(url)
        shown = await page.evaluate("async (text) => (await import('./format.js')).prose(text)", message)
    assert shown == "The release of 2027-01-10 08:30:00 GMT+9 is not on record, so nothing was changed."
