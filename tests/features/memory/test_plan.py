"""Who is killed, and when, as memory use develops on a node. Sizes are in MiB, and times in seconds."""

from __future__ import annotations

import json
import random

import pytest
from msgspec.structs import replace

from swarmpy.features.memory.plan import culprit, growth, pressure, reports
from swarmpy.features.memory.plan.culprit import Candidate
from swarmpy.features.memory.plan.pressure import MIB, Danger, Reading
from tests.agent.rig import make_task

TOTAL = 2000
WRITER = {"is_only_writer": True}


def ramp(start, rate, *, base=0, top=10_000):
    return lambda now: min(base + max(now - start, 0) * rate, top)


def steady(size):
    return lambda _now: size


def first_kill(uses, *, step=0.1, **traits):
    """Return who is killed before memory runs out, or None. The use of `host` is no task's."""
    tasks = [Candidate(key, key.partition(".")[0], **traits.get(key, {})) for key in uses if key != "host"]
    recent = []
    history = []
    for tick in range(3000):
        now = tick * step
        sizes = {key: int(use(now) * MIB) for key, use in uses.items()}
        reading = Reading(now, TOTAL * MIB, TOTAL * MIB - sum(sizes.values()))
        if reading.available < 0:
            break
        sizes.pop("host", None)
        recent = pressure.with_reading(recent, reading)
        danger = pressure.danger(recent)
        if growth.is_due(history, reading, danger):
            history = growth.with_sample(history, growth.Sample(now, reading.available, sizes))
            if victim := culprit.choose(history, tasks, danger, reading.total):
                return victim
    return None


@pytest.mark.parametrize(("rate", "step"), [(1000, 0.1), (50, 0.1), (1, 0.5), (0.001, 300)])
def test_a_leak_is_killed_and_not_a_larger_task_whose_use_wavers(rate, step):
    noise = random.Random(1)
    uses = {"large": lambda _now: 1400 + noise.uniform(0, 20), "leak": ramp(20, rate)}
    assert first_kill(uses, step=step) == "leak"


def test_a_task_that_has_stopped_growing_is_not_blamed():
    cache = ramp(0, 100, top=1850)
    assert first_kill({"cache": cache, "leak": ramp(60, 5)}) == "leak"
    assert first_kill({"cache": cache, "host": ramp(60, 5)}) is None


def test_a_fast_leak_is_blamed_before_a_cache_that_has_long_been_filling():
    assert first_kill({"cache": ramp(0, 6), "leak": ramp(270, 100)}) == "leak"


def test_a_slow_leak_is_blamed_when_a_request_takes_the_last_memory():
    assert first_kill({"leak": ramp(0, 1, base=1600), "web": ramp(290, 60, top=60)}) == "leak"


def test_a_leak_is_found_when_it_is_spread_over_many_replicas():
    assert first_kill({f"web.{slot}": ramp(0, 0.5) for slot in range(30)}).startswith("web.")


def test_a_full_node_that_runs_well_is_left_alone():
    assert first_kill({"cache": ramp(0, 50, top=1880), "web": lambda now: now % 5 * 10}) is None


def test_nothing_is_killed_for_a_program_that_is_no_task():
    assert first_kill({"web": ramp(0, 4, base=900), "host": ramp(30, 20)}) is None


def test_a_reservation_protects_until_it_is_exceeded():
    uses = {"host": steady(1000), "app": ramp(0, 20), "web": ramp(0, 4)}
    assert first_kill(uses, app={"reservation": 1000 * MIB}) is None
    assert first_kill(uses, app={"reservation": 500 * MIB}) == "app"


def test_oom_score_adj_decides_among_tasks_that_grow():
    uses = {"fast": ramp(0, 20), "slow": ramp(0, 10), "idle": steady(500)}
    assert first_kill(uses, idle={"oom_score_adj": 1000}) == "fast"
    assert first_kill(uses, slow={"oom_score_adj": 500}) == "slow"
    assert first_kill(uses, fast={"oom_score_adj": -500}) == "slow"
    assert first_kill({"fast": ramp(0, 20)}, fast={"oom_score_adj": -1000}) is None


def test_an_only_writer_is_killed_only_if_nothing_else_grows():
    assert first_kill({"db": ramp(0, 20), "web": ramp(0, 4)}, db=WRITER) == "web"
    assert first_kill({"db": ramp(0, 20), "web": steady(900)}, db=WRITER) == "db"


def test_a_database_may_fill_its_buffers_build_an_index_and_have_a_snapshot_taken():
    assert first_kill({"db": ramp(0, 500, top=1930)}, db=WRITER) is None
    assert first_kill({"db": ramp(60, 20, base=1900, top=1970)}, db=WRITER) is None
    assert first_kill({"db": ramp(0, 1, base=1680), "host": ramp(100, 50, top=170)}, db=WRITER) is None


@pytest.mark.parametrize(
    ("available", "faults", "reread", "expected"),
    [
        (100, 0, 500, Danger.NONE),
        (100, 500, 0, Danger.NONE),
        (400, 500, 500, Danger.NONE),
        (150, 500, 500, Danger.IMMINENT),
        (100, 500, 500, Danger.EXHAUSTED),
    ],
)
def test_thrashing_counts_only_while_memory_is_low(available, faults, reread, expected):
    first = Reading(0, TOTAL * MIB, available * MIB)
    assert (
        pressure.danger([first, first._replace(at=1, major_faults=faults, reread=reread * MIB)]) is expected
    )


def test_the_history_stays_short_and_covers_every_time_scale():
    history = []
    for now in range(0, 86400, 10):
        history = growth.with_sample(history, growth.Sample(now, 0, {}))
    assert len(history) < 200
    for age in (60, 3600, 50_000):
        assert age <= history[-1].at - growth.before(history, age).at <= age * 1.1


def test_only_writers_of_volumes_and_of_host_directories():
    def with_bind(key, **options):
        mount = {"Type": "bind", "Source": f"/srv/{key}", "Target": "/data", **options}
        return replace(make_task(key), template=json.dumps({"ContainerSpec": {"Mounts": [mount]}}))

    tasks = [*map(make_task, ("db", "web", "worker")), with_bind("files"), with_bind("reader", ReadOnly=True)]
    found = culprit.candidates(tasks, {"db": ["data"], "web": ["media"], "worker": ["media"]})
    assert [task.id for task in found if task.is_only_writer] == ["db", "files"]


def test_a_shortage_that_hovers_at_the_mark_is_reported_once():
    levels = [900] * 10 + [100] * 5 + [900] * 5 + [150] * 20 + ([250] * 50 + [160] * 50) * 9 + [900] * 60
    shortage = reports.Shortage()
    changes = []
    for now, level in enumerate(levels):
        history = [growth.Sample(now, level * MIB, {"db": (1800 - level) * MIB})]
        earlier = shortage.condition
        shortage = reports.follow(shortage, Reading(now, TOTAL * MIB, level * MIB), history)
        if shortage.condition != earlier:
            changes.append(now)
    assert (changes, shortage.condition) == ([30, 970], None)
