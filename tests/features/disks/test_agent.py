"""A node's monitor and cleanup, driven through the manager's end of the stream."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from swarmpy.adapters.clock import SystemClock
from swarmpy.adapters.disk import FileDisk
from swarmpy.agent.local_state import LocalState
from swarmpy.agent.tasks.image_supply import ImageSupply
from swarmpy.features.disks import streams as disks
from swarmpy.features.disks.agent.cleanup import DiskStreams
from swarmpy.features.disks.agent.log_rotation import LogRotation
from swarmpy.features.disks.agent.monitor import DiskMonitor
from swarmpy.features.disks.feature import Disks
from swarmpy.features.disks.plan.ledger import CacheRecord, EngineImage, removable_cache
from swarmpy.features.disks.port import DiskPorts
from swarmpy.features.images.feature import Images
from swarmpy.features.images.port import ImagePorts
from swarmpy.model.objects import NodeDescription
from swarmpy.model.specs import LogDriver
from swarmpy.model.streams.disks import ENGINE, DiskUsage, NodeUsage, PruneParams
from swarmpy.ports import EngineError, EngineUnavailableError, NameConflictError, ObservedContainer
from swarmpy.ports.metrics import NodeMetrics
from tests.features.images.streams import End
from tests.plan.harness import make_node


class Host:
    """A node whose disk has room for 100 units. Each image takes 10."""

    def __init__(self, directory: Path) -> None:
        self.disk, self.present, self.reports = FileDisk(directory), {}, []
        self.on_removal = None

    async def start(self) -> None:
        self.monitor = DiskMonitor(
            DiskPorts(self, self), self.disk, SystemClock(), LocalState(), self.reports.append
        )
        await self.monitor.restore()
        self.monitor.set_threshold(85)

    async def pull(self, *names: str) -> None:
        for name in names:
            async with self.monitor.fetching(name):
                self.present[name] = EngineImage(id=name, tags=(f"{name}:latest",), size=10)
            await self.monitor.poll()

    async def prune(self, *needed: str, **params) -> str:
        report, node = disks.PruneReport(), make_node("w1")
        await disks.prune(self.open_stream, node, PruneParams(**params), needed, report)
        return "".join(item.name[0] for item in report.removals)

    @asynccontextmanager
    async def open_stream(self, _node, kind: str, params) -> AsyncIterator[End]:
        queues = (asyncio.Queue(), asyncio.Queue())
        async with asyncio.TaskGroup() as group:
            group.create_task(dict(DiskStreams(self.monitor, "c").handlers())[kind](End(*queues), params))
            yield End(*reversed(queues))

    async def measure(self) -> NodeUsage:
        used = 10 * len(self.present)
        return NodeUsage(disks=(DiskUsage(owner=ENGINE, path="/d", used_bytes=used, free_bytes=100 - used),))

    async def free_copies(self, _percent: int) -> None:
        pass

    async def log_bytes(self, _ids: list[str]) -> int:
        return 0

    async def images(self, _cluster_id: str = "") -> list[EngineImage]:
        return list(self.present.values())

    async def identify(self, reference: str) -> tuple[str, int]:
        return reference, 0

    async def remove_image(self, image: EngineImage) -> None:
        del self.present[image.id]
        if self.on_removal:
            await self.on_removal()


@pytest.fixture
async def host(tmp_path: Path) -> AsyncIterator[Host]:
    made = Host(tmp_path)
    await made.start()
    yield made
    made.disk.close()


async def test_a_cleanup_stops_below_the_mark_and_a_restart_forgets_nothing(host: Host) -> None:
    host.present["u"] = EngineImage(id="u", tags=("u:latest",))
    await host.pull(*"hgfedcba")
    await host.start()
    await host.monitor.poll()
    assert await host.prune("h:latest", dry_run=True) == "gfedcba"
    assert await host.prune("h:latest", below=80) == "gf"
    assert [report and report.level for report in host.reports] == ["filling", None]


@pytest.mark.virtual_time
@pytest.mark.parametrize(("listings_in_use", "removable"), [(0, 1), (3, 1), (1000, 0)])
async def test_cache_that_is_released_after_its_build_is_recorded(host, listings_in_use, removable) -> None:
    clock, listings = SystemClock(), []

    async def build_cache() -> list[CacheRecord]:
        if len(listings) <= listings_in_use:  # a release counts as a use
            in_use = len(listings) < listings_in_use
            listings.append(CacheRecord(id="a", in_use=in_use, created_at=clock.now(), used_at=clock.now()))
        return listings[-1:]

    host.build_cache = build_cache
    await host.monitor.record_build(60.0, [], None)
    assert len(removable_cache(host.monitor.ledger, listings[-1:])) == removable


async def test_an_incomplete_listing_removes_no_other_image(host: Host) -> None:
    await host.pull(*"ab")
    hidden = host.present.pop("a")
    assert await host.prune("b:latest") == ""
    host.present["a"] = hidden
    assert await host.prune("b:latest") == "", "it may be the user's by now"


async def test_an_image_that_a_task_asks_for_during_the_cleanup_stays(host: Host) -> None:
    await host.pull(*"abc")
    host.on_removal = lambda: host.pull("b")
    assert await host.prune() == "ac"


async def test_an_image_that_does_not_fit_starts_a_cleanup_below_the_threshold(host: Host) -> None:
    await host.pull(*"ab")
    with pytest.raises(EngineError):
        async with host.monitor.fetching("large"):
            raise EngineError("write /d/layer: no space left on device")
    await host.monitor.poll()
    assert await host.prune(below=80) == "ab"
    assert [report and report.level for report in host.reports] == ["filling", None]


async def test_a_damaged_ledger_gives_all_images_to_the_user(host: Host, tmp_path: Path) -> None:
    await host.pull("a")
    (path := tmp_path / "agent/disks").write_bytes(path.read_bytes()[:-1])
    await host.start()
    assert await host.prune() == ""


async def test_the_engines_log_options_are_read_once_for_each_of_its_runs() -> None:
    class Engine:
        options, created, busy = {}, 0, True

        async def create(self, _name: str, _config: dict) -> str:
            if self.busy:
                raise NameConflictError("still being created")
            self.created += 1
            return "id"

        async def inspect(self, key: str) -> ObservedContainer:
            return ObservedContainer(
                key, "", {}, "created", log_driver=LogDriver(name="json-file", options=self.options)
            )

        async def remove(self, _key: str) -> None:
            raise EngineError("device or resource busy")

    rotation, config = LogRotation(engine := Engine()), {"Image": "app", "HostConfig": {}}
    with pytest.raises(EngineUnavailableError):  # which does not fail the task
        await rotation.apply(config)
    engine.busy = False
    first, second = await asyncio.gather(rotation.apply(config), rotation.apply(config))
    assert (first, first["HostConfig"]["LogConfig"]["Config"]["max-file"], engine.created) == (second, "5", 1)
    engine.options = {"max-size": "1g"}
    rotation.engine_restarted()
    assert await rotation.apply(config) == config


async def test_the_agents_part_records_a_pull_and_describes_the_full_disk(host: Host) -> None:
    async def pull(name: str, _auth: str) -> None:
        host.present[name] = EngineImage(id=name, tags=(f"{name}:latest",), size=10)

    changed = asyncio.Event()
    agent = SimpleNamespace(
        **dict.fromkeys(("session", "transport", "facts")),
        cluster_id="c",
        engine=SimpleNamespace(pull=pull),
        disk=host.disk,
        clock=SystemClock(),
        state=LocalState(),
        description_changed=changed.set,
    )
    images = Images(ImagePorts(None, None)).agent_part(agent)
    part = Disks(DiskPorts(host, host), None).agent_part(agent)
    supply = ImageSupply(agent.engine, [images, part])
    for name in "abcdefghij":
        await supply.provide(name, "", "", print)
    assert "".join(part.monitor.ledger.images) == "abcdefghij"

    host.locate = lambda _info: None
    loop = asyncio.create_task(part.loops()["disks"]())
    part.on_engine_info({})
    await changed.wait()
    assert part.describe(NodeDescription()).disk.is_full
    assert part.measure(NodeMetrics(True, 0, 0)).usage == await host.measure()
    loop.cancel()
    await asyncio.gather(loop, return_exceptions=True)
