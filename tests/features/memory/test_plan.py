"""Who is killed, and when, as memory use develops on a node. Sizes are in MiB, and times in seconds."""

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


DAY = 86400
END = 3 * DAY
"""When the new task starts."""


def kill_after_days(uses, *, restart_at=None, **traits):
    """Return who is killed on a node of 4 GiB. With `restart_at`, the daemon is away for the 15 minutes before it."""
    tasks = [Candidate(key, key.partition(".")[0], **traits.get(key, {})) for key in uses if key != "host"]
    recent = []
    history = []
    for now in [*range(0, END, 300), *(END + tick / 4 for tick in range(480))]:
        if restart_at and restart_at - 900 < now < restart_at:
            continue
        sizes = {key: int(use(now) * MIB) for key, use in uses.items()}
        reading = Reading(now, 4096 * MIB, 4096 * MIB - sum(sizes.values()))
        assert reading.available > 0
        sizes.pop("host", None)
        sample = growth.Sample(now, reading.available, sizes)
        recent = pressure.with_reading(recent, reading)
        if now == restart_at:
            history = growth.resumed(history, sample)
            recent = [reading]
        history = growth.with_sample(history, sample)
        if victim := culprit.choose(history, tasks, pressure.danger(recent), reading.total):
            return victim
    return None


def beside(uses, *, size=150, rate=50):
    """Add a task that starts at END, and fill the node so that it then has 40 MiB left."""
    used = sum(use(END) for use in uses.values())
    return uses | {"host": steady(4096 - used - size - 40), "new": ramp(END, rate, top=size)}


def leak(size, seconds=END):
    return ramp(END - seconds, size / seconds)


@pytest.mark.parametrize("restart_at", [None, END - 3600, END])
@pytest.mark.parametrize(("size", "rate"), [(150, 50), (150, 2), (600, 200)])
@pytest.mark.parametrize("seconds", [END, DAY / 2, 7200])
def test_a_slow_leak_is_ended_instead_of_a_task_that_starts(seconds, size, rate, restart_at):
    uses = beside({"leak": leak(3200, seconds)}, size=size, rate=rate)
    assert kill_after_days(uses, restart_at=restart_at) == "leak"


def test_a_slow_leak_is_found_in_replicas_in_noise_and_beside_a_larger_task():
    noise = random.Random(1)
    assert kill_after_days(beside({f"web.{slot}": leak(110) for slot in range(30)})).startswith("web.")
    assert kill_after_days(beside({"leak": lambda now: leak(3200)(now) + noise.uniform(0, 20)})) == "leak"
    assert kill_after_days(beside({"large": steady(2500), "leak": leak(800)})) == "leak"


@pytest.mark.parametrize("traits", [WRITER, {"reservation": 200 * MIB}, {"oom_score_adj": -1000}])
def test_a_slow_leak_is_ended_when_the_task_that_starts_is_protected(traits):
    assert kill_after_days(beside({"leak": leak(3200)}), new=traits) == "leak"


@pytest.mark.parametrize("traits", [WRITER, {"reservation": 3300 * MIB}, {"oom_score_adj": -1000}])
def test_a_protected_task_stays_protected_however_long_it_has_grown(traits):
    assert kill_after_days(beside({"db": leak(3200)}), db=traits) == "new"


@pytest.mark.parametrize("restart_at", [None, END])
@pytest.mark.parametrize(
    "large",
    [
        steady(3200),
        ramp(DAY, 10, top=3200),
        ramp(END - 800, 10, top=3200),
        ramp(0, 3200 / (END - 7200), top=3200),
        ramp(0, 60 / END, base=3140),
        lambda now: 2800 + 400 * abs(now % DAY / DAY * 2 - 1),
    ],
    ids=["constant", "filled long ago", "just started", "settled after days", "drifting", "daily cycle"],
)
def test_a_large_task_that_does_not_leak_keeps_its_protection(large, restart_at):
    assert kill_after_days(beside({"large": large}, size=300), restart_at=restart_at) == "new"


def test_a_slow_leak_is_spared_when_something_else_has_just_taken_more():
    assert kill_after_days(beside({"leak": leak(600)}, size=3000, rate=50)) == "new"
    assert kill_after_days({"leak": leak(600), "host": ramp(END, 50, top=3450)}) is None


def test_what_grew_while_the_daemon_was_away_is_no_burst():
    uses = {"web": steady(100), "cache": ramp(END - 600, 100, top=3950)}
    assert kill_after_days(uses, restart_at=END) is None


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


def test_a_soft_limit_protects_like_a_reservation():
    template = json.dumps({"ContainerSpec": {"Labels": {"io.swarmpy.mem-reservation": str(8 * MIB)}}})
    [found] = culprit.candidates([replace(make_task("db"), template=template)], {})
    assert found.reservation == 8 * MIB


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
