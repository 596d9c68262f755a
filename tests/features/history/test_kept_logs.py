"""Recording, storing and searching logs, on real files."""

import json
import random
import shutil
import subprocess
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.adapters.linux.inotify import DirectoryWatch
from swarmpy.api.render import timestamp
from swarmpy.features.history.adapter import output_recorder
from swarmpy.features.history.adapter.chunks import pack
from swarmpy.features.history.adapter.json_file import ContainerLog
from swarmpy.features.history.adapter.log_scan import Scan
from swarmpy.features.history.adapter.log_store import LogStore
from swarmpy.features.history.adapter.logs import FileLogs
from swarmpy.features.history.adapter.periods import PeriodFiles
from swarmpy.features.history.adapter.request_recorder import RequestRecorder
from swarmpy.features.history.streams.log_search import EngineLines
from swarmpy.model.objects import HistoryPurge
from swarmpy.model.streams.kept_logs import DROPPED, EVICTED, REQUESTS, Query, Source
from swarmpy.ports import TaskLogFrame
from swarmpy.state.cluster_state import ClusterState
from tests.api.fakes import FakeClock

HOUR = 3600 * 10**9


class Machine:
    """A node's history, and files that are written as the Engine writes them."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.clock = FakeClock()
        self.containers: dict[str, Source | None] = {}
        self.logs = FileLogs(root / "history", self.clock, lambda: None)

    def path(self, name: str) -> Path:
        return self.root / "containers" / name / f"{name}-json.log"

    def print(self, name: str, *texts: str, step: int = 1000, end: str = "\n") -> None:
        service = name.partition(".")[0]
        source = Source(node="n", service=service, service_name=service, task=name, started=self.clock.time)
        self.containers.setdefault(name, source)
        self.path(name).parent.mkdir(parents=True, exist_ok=True)
        with self.path(name).open("a") as file:
            for text in texts:
                self.clock.time += step
                print(
                    json.dumps({"log": text + end, "stream": "stdout", "time": timestamp(self.clock.time)}),
                    file=file,
                )

    def rotate(self, name: str) -> None:
        path = self.path(name)
        for number in range(len(list(path.parent.iterdir())) - 1, 0, -1):
            Path(f"{path}.{number}").rename(f"{path}.{number + 1}")
        path.rename(f"{path}.1")
        path.touch()

    async def record(self) -> None:
        await self.logs.record_output(str(self.root), self.containers)

    async def search(self, *names: str, **query) -> list[str]:
        replies = [reply async for reply in self.logs.search(Query(names=names, **query))]
        self.survey, self.damaged = replies[0].survey, replies[-1].damaged
        lines = [line for reply in replies for line in reply.lines]
        assert lines == sorted(lines)
        return [line[4].decode().rstrip("\n") for line in lines]

    def size(self) -> int:
        return sum(path.stat().st_size for path in (self.root / "history").iterdir())


@pytest.fixture
async def node(tmp_path, monkeypatch):
    monkeypatch.setattr("swarmpy.features.history.adapter.periods.MAX_RESERVED_BYTES", 0)
    machine = Machine(tmp_path)
    await machine.logs.configure(1 << 30, ())
    yield machine
    await machine.logs.close()


@pytest.mark.parametrize("seed", range(4))
async def test_each_line_is_found_once_whatever_happens_to_files_clock_and_cursors(node, seed):
    chance = random.Random(seed)
    written = []
    for number in range(80):
        texts = [f"first of {number}", *["same"] * chance.randrange(4)]
        node.print("web", *texts, step=chance.choice([0, 1, -5000, HOUR // 50]))
        written += texts
        if chance.random() < 0.08:
            node.rotate("web")
        await chance.choice([node.record] * 6 + [node.logs.tidy, node.logs.close])()
        if chance.random() < 0.2:
            (node.root / "history/cursors.json").unlink(missing_ok=True)
    await node.record()
    assert sorted(await node.search()) == sorted(written)
    assert (node.survey.gaps, node.survey.complete) == ([], ["web"])


@pytest.mark.parametrize("can_watch", [True, False])
async def test_quiet_logs_are_polled_only_if_they_cannot_be_watched(node, monkeypatch, can_watch):
    if not can_watch:
        monkeypatch.setattr(DirectoryWatch, "add", lambda *_: False)
    polled, refresh = [], ContainerLog.refresh
    monkeypatch.setattr(ContainerLog, "refresh", lambda log: polled.append(log) or refresh(log))
    written = []
    for number, name in enumerate(["web", "web", "db", "web", "db"]):
        if number == 3:
            node.rotate(name)
        if number == 4:  # the history is turned off and on
            await node.logs.configure(0, ())
            await node.logs.configure(1 << 30, ())
        written.append(f"line {number}")
        node.print(name, written[-1])
        await node.record()
        assert await node.search() == written
        await node.record()
        polled.clear()
        await node.record()
        assert bool(polled) is not can_watch


async def test_a_container_is_read_after_its_removal(node):
    node.print("web", "last words")
    await node.logs.hold(str(node.root), node.containers)
    shutil.rmtree(node.root / "containers")
    node.containers.clear()
    await node.record()
    assert await node.search("web") == ["last words"]


async def test_unfinished_damaged_and_split_entries(node):
    node.print("web", "one", "two")
    whole = node.path("web").read_bytes()
    node.path("web").write_bytes(whole[:-10])
    await node.record()
    node.path("web").write_bytes(whole + b'{"log":"cut\n\0\0\0')
    for _ in range(8):  # across the end of a block
        node.print("web", *["x" * 16384] * 3, step=0, end="")
        node.print("web", "y")
    await node.record()
    assert await node.search() == ["one", "two", *["x" * 3 * 16384 + "y"] * 8]


async def test_a_file_that_the_engine_empties_is_read_from_its_start(node):
    node.print("web", "one")
    await node.record()
    node.path("web").write_bytes(b"")
    node.print("web", "two", "three")
    await node.record()
    assert await node.search() == ["one", "two", "three"]
    assert [(gap.missing, gap.count) for gap in node.survey.gaps] == [(DROPPED, 0)]


async def test_times_text_and_tail_select(node):
    start = node.clock.time
    node.print("web", "a1", "b2", "a3", "a.*", "b5", step=HOUR)
    await node.record()
    assert await node.search(since=start + 2 * HOUR, until=start + 3 * HOUR) == ["b2", "a3"]
    assert await node.search(text=b".*") == ["a.*"]
    assert await node.search(text=b"a", tail=2) == ["a3", "a.*"]
    node.clock.time += 7 * 24 * HOUR - 1
    await node.logs.tidy()
    assert (await node.search())[0] in ("a.*", "b5")
    assert node.survey.complete == []


@pytest.mark.parametrize(
    ("line", "text", "is_found"),
    [
        ("\x1b[31merror\x1b[0m: card declined", b"error: card", True),
        ("\x1b[01;31m\x1b[Kerror\x1b[m\x1b[K: card", b"error: card", True),
        ("error: \x1b[38:5:196mcard", b"error: card", True),
        ("\x1b[31merror", b"31m", False),
        ("\x1b[31merror", b"\x1b[31m", True),
        ("[main] is 27 bytes long...", b"[main]", True),  # MessagePack writes that length as ESC
    ],
)
async def test_text_is_matched_as_shown_in_kept_and_present_lines(node, line, text, is_found):
    node.print("web", line)
    await node.record()
    assert await node.search(text=text) == ([line] if is_found else [])
    frame = TaskLogFrame(
        task_id="t", service_id="s", node_id="n", stream="stdout", time=timestamp(HOUR), data=line.encode()
    )
    assert bool(EngineLines(Query(text=text), {}).add(ClusterState(), [frame])) is is_found


@pytest.fixture
def small_disk(tmp_path):
    path = tmp_path / "history"
    path.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", path], check=True)
    yield path
    subprocess.run(["umount", "--lazy", path], check=True)


@pytest.mark.root
@pytest.mark.parametrize("before", ["tidy", "close"])
async def test_the_history_is_read_from_a_full_disk(small_disk, node, before):
    node.print("web", *"abcde", step=HOUR)
    await node.record()
    await getattr(node.logs, before)()
    with pytest.raises(OSError, match="No space"):
        (small_disk / "filler").write_bytes(bytes(2 << 20))
    assert (await node.search(), node.survey.is_disk_full) == (list("abcde"), True)
    (small_disk / "filler").unlink()


async def test_a_noisy_crash_loop_evicts_only_its_own_lines(node):
    await node.logs.configure(2 << 20, ())
    node.print("quiet", "the oldest line")
    chance = random.Random(1)
    for number in range(40):
        node.print(f"noisy.{number}", *(chance.randbytes(1000).hex() for _ in range(100)), step=HOUR // 1000)
        await node.record()
        assert node.size() <= 2 << 20
    assert await node.search("quiet") == ["the oldest line"]
    kept = await node.search("noisy")
    assert len(kept) > 1000
    assert [(gap.missing, gap.count) for gap in node.survey.gaps] == [(EVICTED, 4000 - len(kept))]


async def test_a_flood_is_dropped_and_counted_and_delays_no_other_service(node, monkeypatch):
    monkeypatch.setattr(output_recorder, "MAX_BACKLOG_BYTES", 1 << 20)
    monkeypatch.setattr(output_recorder, "SERVICE_BYTES", 1)
    node.print("noisy", *["x" * 1000] * 3000)
    node.print("quiet", "hello")
    await node.record()
    assert (await node.search(text=b"hello"), node.survey.complete) == (["hello"], ["quiet"])
    for _ in range(5):
        await node.record()
    kept = await node.search("noisy")
    assert len(kept) < 1000
    assert len(kept) + node.survey.gaps[0].count == pytest.approx(3000, rel=0.01)


async def test_lines_wait_in_the_engine_while_the_disk_is_full(node, monkeypatch):
    node.print("web", "one")
    with monkeypatch.context() as patch:
        patch.setattr(PeriodFiles, "has_room", lambda _: False)
        await node.record()
        assert (await node.search(), node.survey.complete, node.survey.is_disk_full) == ([], [], True)
    await node.record()
    assert await node.search() == ["one"]


@pytest.mark.parametrize(
    "damage",
    [
        lambda data: b"junk" * 999,
        lambda data: data[:5000],
        lambda data: data.replace(b"lost", b"l0st"),
        lambda data: data.replace(b'{"node"', b"\xff" * 7),
    ],
)
async def test_damage_costs_only_its_own_hour(node, damage):
    node.print("web", "before", "lost", step=HOUR)
    await node.record()
    await node.logs.close()
    latest = max((node.root / "history").glob("*.db"))
    latest.write_bytes(damage(latest.read_bytes()))
    assert (await node.search(), node.damaged) == (["before"], [int(latest.stem) * 10**9])
    node.print("web", "after")
    await node.record()
    assert (await node.search(), node.survey.complete) == (["before", "after"], [])


async def test_a_purge_leaves_no_trace_and_also_refuses_late_lines(node):
    node.print("web", "hunter2")
    purge = HistoryPurge(name="web", before=node.clock.time)
    node.print("web", "later")
    node.print("db", "other")
    await node.record()

    def is_on_disk():
        return any(b"hunter2" in path.read_bytes() for path in (node.root / "history").iterdir())

    assert is_on_disk()
    await node.logs.configure(1 << 30, [purge])
    await node.logs.add_copies([pack(node.containers["web"], [(purge.before, "", 0, 1, b"hunter2")])])
    assert await node.search() == ["later", "other"]
    assert not is_on_disk()


async def test_an_exclusion_outlasts_the_daemon(node):
    node.print("web", "secret")
    await node.logs.hold(str(node.root), {"web": None})
    await node.logs.close()
    await node.record()
    assert await node.search() == []


async def test_copies_are_repeated_until_they_are_confirmed(node, tmp_path):
    manager = Machine(tmp_path / "manager")
    for number in range(9):
        node.print("web", str(number))
        await node.record()
    with pytest.raises(OSError, match="not running"):
        await node.logs.copy(manager.logs.add_copies)
    await node.logs.tidy()
    await manager.logs.configure(1 << 30, ())
    assert [await node.logs.copy(manager.logs.add_copies) for _ in range(2)] == [True, False]
    assert await manager.search() == list("012345678")
    await manager.logs.close()


async def test_a_copy_that_expands_too_far_counts_as_damage(node):
    chunk = pack(Source(node="w"), [(node.clock.time, "", 0, 1, bytes(5 << 20))])
    await node.logs.add_copies([chunk, replace(chunk, last=chunk.last + 9999 * HOUR)])
    assert (await node.search(), len(node.damaged)) == ([], 1)


async def test_requests_are_stored_once_and_those_that_the_ring_lost_are_counted(node):
    now = node.clock.time
    store = LogStore(node.root / "requests", node.clock)
    routed = {"web": (Source(kind=REQUESTS, node="n", service_name="web"), 0)}
    ring = [f"{now // 10**6} 10.0.0.1 GET a.test 200 5 1 web:80 t.80 --:- /{path}" for path in "aabcdefg"]
    recorder = RequestRecorder()
    for start, end in ((0, 1), (0, 3), (6, 8)):
        totals = {"web": end} if recorder.needs_totals(ring[start:end]) else None
        recorder.record(store, now, ring[start:end], totals, routed)
    RequestRecorder().record(store, now, ring[6:], {"web": 8}, routed)
    scan = Scan(store, Query(kind=REQUESTS))
    assert (
        bytes(sorted(line[4].split()[2][-1] for reply in scan.replies() for line in reply.lines)) == b"aabfg"
    )
    assert [gap.count for gap in scan.survey(now, [], []).gaps] == [3]
    store.files.close()


async def test_the_inventory_leaves_out_what_is_about_to_be_copied_or_to_expire(node):
    for texts, later in ((["expiring"], 7 * 24 * HOUR - HOUR), (["one", "two"], HOUR), (["new"], 0)):
        node.print("web", *texts)
        await node.record()
        node.clock.time += later
    holdings = [one for hour in (await node.logs.inventory()).values() for one in hour]
    assert [(one.node, one.lines, one.services) for one in holdings] == [("n", 2, {"web"})]


@pytest.mark.parametrize("is_read_late", [False, True])
async def test_lines_of_a_container_that_is_restarted_in_place_stay_with_their_task(node, is_read_late):
    node.print("web.1", "first")
    await node.logs.hold(str(node.root), node.containers)
    for task in ("web.2", "web.3"):
        if not is_read_late:
            await node.record()
        node.containers["web.1"] = replace(node.containers["web.1"], task=task, started=node.clock.time + 1)
        await node.logs.hold(str(node.root), node.containers)
        node.print("web.1", task)
        await node.logs.close()
    await node.record()
    assert await node.search() == ["first", "web.2", "web.3"]
    assert sorted(node.survey.complete) == ["web.1", "web.2", "web.3"]
    assert [await node.search(f"web.{number}") for number in (1, 2, 3)] == [["first"], ["web.2"], ["web.3"]]
