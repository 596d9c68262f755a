"""Which snapshots expire."""

import json
import random
import subprocess
from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.plan import retention
from swarmpy.model.objects import (
    Cluster,
    Repository,
    Snapshot,
    SnapshotScope,
    SnapshotSettings,
    VolumeSnapshot,
)
from swarmpy.model.snapshots import Manifest, ResticSnapshot, SavedVolume
from swarmpy.plan.cluster.defaults import BUILT_IN_KEEP
from swarmpy.plan.problem_types import DAY, HOUR, MINUTE
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

NOW = 20_000 * DAY + 12 * HOUR
POLICY = {"last": 5, "hourly": 24, "daily": 7}


def manifest(key, age, *tags):
    return ResticSnapshot(id=key, time=NOW - age, host="h", tags=("manifest", *tags))


def kept(stored, policy=POLICY):
    stored = sorted(stored, key=lambda item: item.time)
    gone = retention.removable(NOW, stored, retention.expired(NOW, stored, policy))
    return {item.id for item in stored} - set(gone)


def state_with(*entries):
    run = Snapshot(id="s", state="complete", restic_id="r", volumes=entries)
    return ClusterState().with_changes([Put(Cluster(id="c")), Put(run)], 1, 1)


def entry(name, **fields):
    return VolumeSnapshot(name=name, node_id="n", directory=name, **{"taken_at": NOW} | fields)


HOURLY = [manifest(f"h{hours}", hours * HOUR, "complete") for hours in range(1, 400)]


def test_the_default_keeps_24_hours_and_7_days_and_no_policy_keeps_all():
    assert kept(HOURLY) == {f"h{hours}" for hours in (*range(1, 25), 37, 61, 85, 109, 133)}
    assert len(kept(HOURLY, {})) == len(HOURLY)


def test_other_classes_last_a_week_and_displace_nothing():
    releases = [manifest(f"r{age}", age * MINUTE, "reason=release", "stack=a") for age in range(1, 200)]
    asked = [manifest(f"q{age}", age * MINUTE, "reason=request", "stack=a", "by=u") for age in range(1, 200)]
    replaced = [manifest(f"x{age}", age * 6 * HOUR, "reason=replaced") for age in range(1, 40)]
    rare = [manifest(f"b{days}", days * DAY, "reason=release", "stack=b") for days in (6, 8)]
    assert kept([*HOURLY, *releases, *asked, *replaced, *rare]) - kept(HOURLY) == {
        *(f"{letter}{age}" for letter in "rq" for age in range(1, 11)),
        *(f"x{age}" for age in range(1, 28)),
        "b6",
    }
    assert kept(HOURLY) <= kept([*HOURLY, *releases, *asked])


def test_the_two_snapshots_of_a_release_count_once():
    tags = "reason=release", "stack=a"
    stored = [manifest(f"r{age}", age * MINUTE, *tags, f"release={99 - age // 2}") for age in range(40)]
    assert kept(stored) == {f"r{age}" for age in range(20)}


def test_the_manifest_with_every_volumes_last_snapshot_outlives_its_week():
    whole = manifest("whole", 30 * DAY, "complete")
    release = manifest("release", 20 * DAY, "complete", "reason=release", "stack=a")
    assert kept([whole, release, manifest("x", 10 * DAY, "reason=replaced")]) == {"whole", "release"}


@pytest.mark.full
def test_a_policy_keeps_all_that_restic_would(tmp_path):
    def restic(*arguments):
        env = {"RESTIC_PASSWORD": "p", "RESTIC_REPOSITORY": str(tmp_path), "TZ": "UTC", "PATH": "/usr/bin"}
        return subprocess.check_output(("restic", "--no-cache", *arguments), env=env, input=b"x")

    ages = sorted({int(1.6 ** random.Random(seed).uniform(6, 24)) for seed in range(24)}, reverse=True)
    stored = [manifest(str(age), age * MINUTE * 7) for age in ages]
    restic("init")
    for item in stored:
        time = datetime.fromtimestamp(item.time // 10**9, UTC)
        restic("backup", "--stdin", f"--tag={item.id}", f"--time={time:%F %T}")
    for rule in ("last", "hourly", "daily", "weekly", "monthly", "yearly"):
        (group,) = json.loads(restic("forget", "--dry-run", "--json", f"--keep-{rule}=4"))
        assert kept(stored, {rule: 4}) - {stored[0].id} == {item["tags"][0] for item in group["keep"]} - {
            stored[0].id
        }


def test_only_the_built_in_repository_erases_removed_volumes_unasked():
    old = NOW - 9 * DAY
    state = state_with(
        entry("live", taken_at=old),
        entry("old", taken_at=old, retired=True),
        entry("excluded", taken_at=old, retired=True, method="excluded"),
        entry("recent", taken_at=NOW - 7 * DAY, retired=True),
    )
    scope = SnapshotScope(reason="request", volumes=(("recent", "n"), ("live", "n")))

    def due(location, run):
        settings = SnapshotSettings(repository=Repository(location=location, password="p"))
        return [one.name for one in retention.due_for_erasure(NOW, state, settings, run)]

    run = Snapshot(id="new", scope=scope)
    assert (due("built-in", run), due("/mnt", run)) == (["old"], [])
    assert due("/mnt", replace(run, erases=True)) == ["recent"]


def test_what_was_erased_is_no_damage_and_its_note_goes_with_the_last_manifest():
    note = ResticSnapshot(id="note", time=0, host="h", tags=("erased", "erased=a"))
    stored = [manifest("old", DAY, "uses=a"), note, manifest("new", 0)]
    assert retention.missing_parts(stored) == []
    assert len(retention.missing_parts(stored[::2])) == 1
    assert retention.removable(NOW, stored, []) == []
    assert retention.removable(NOW, stored, ["old"]) == ["old", "note"]


def hourly_history(sizes, keep=BUILT_IN_KEEP):
    """Take a snapshot of a volume each hour with retention, and return the sizes that can be restored."""
    settings = SnapshotSettings(repository=Repository(location="built-in", password="p"), keep=keep)
    state, stored, previous, size_of = state_with(), [], None, {}
    for hour, size in enumerate(sizes):
        now, key = NOW + hour * HOUR, f"{hour:08}"
        saved = SavedVolume(
            name="db", node_id="n", node_name="n", restic_id=key, snapshot_id=key, taken_at=now, size=size
        )
        shrinks = retention.shrinks(now, state, previous, {("db", "n"): saved})
        previous = Manifest(id=key, cluster_id="c", taken_at=now, volumes=(saved,), shrinks=shrinks)
        size_of[key] = size
        stored.append(ResticSnapshot(id=key, time=now, host="h", tags=previous.tags))
        expired = retention.expired(now, stored, keep) - retention.before_shrinks(stored, settings)
        gone = retention.removable(now, stored, expired)
        stored = [item for item in stored if item.id not in gone]
    return [size_of[item.id] for item in stored]


@pytest.mark.parametrize(
    ("after", "days", "is_kept"), [(0, 8, True), (500, 30, True), (501, 8, False), (0, 32, False)]
)
def test_the_snapshot_before_a_shrink_by_half_stays_for_a_month(after, days, is_kept):
    assert (1000 in hourly_history([900, 950, 1000, *[after] * 24 * days])) == is_kept


def test_a_policy_that_the_user_has_set_keeps_nothing_for_a_shrink():
    assert 1000 not in hourly_history([900, 1000, *[0] * 24 * 8], {"last": 5, "daily": 3})


def test_a_volume_that_keeps_shrinking_has_few_such_snapshots_and_keeps_the_largest():
    sizes = hourly_history([900, 1000, *[10, 40] * 12 * 10])
    assert 1000 in sizes
    assert len(sizes) <= 24 + 7 + retention.MAX_SHRINKS
