"""What a snapshot holds, when it is due or overdue, and what retention removes."""

import pytest
from msgspec.structs import replace

from swarmpy.api.errors import HttpError
from swarmpy.features.snapshots.api.settings import Update, updated
from swarmpy.features.snapshots.plan import (
    admission,
    restore_points,
    retention,
    schedule,
    selection,
    status,
    verification,
)
from swarmpy.features.snapshots.plan.owners import Access
from swarmpy.features.snapshots.plan.problems import snapshot_problems
from swarmpy.model.commands import RecordSnapshot
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.objects import (
    Cluster,
    Repository,
    Service,
    Snapshot,
    SnapshotSettings,
    Volume,
    VolumeSnapshot,
    VolumeUser,
)
from swarmpy.model.snapshots import ResticSnapshot
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.volumes import LocalVolume, VolumeContainer
from swarmpy.plan.cluster.defaults import built_in_snapshots
from swarmpy.plan.problem_types import Facts
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
from tests.features.rules import RULES
from tests.features.snapshots.stack_specs import spec_of

HOUR = 3600 * SECOND
NOON = 500_004 * HOUR
KEYS = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "hunter2"}
SETTINGS = SnapshotSettings(
    repository=Repository(location="s3:host/bucket", password="secret", env=KEYS),
    schedule="@hourly",
    since=NOON - 1,
)
GOOD = Snapshot(
    id="good", state="complete", scheduled=True, requested_at=NOON, started_at=NOON, restic_id="r",
    volumes=(VolumeSnapshot(name="db", node_id="n", taken_at=NOON),),
)  # fmt: skip


def state_with(*runs, settings=SETTINGS):
    state = ClusterState()
    for item in (Cluster(id="c", snapshots=settings), *runs):
        state = state.with_changes([Put(item)], state.version + 1, state.at + 1)
    return state


def summary(now, state):
    problems = snapshot_problems(Facts(now, now, state, None, frozenset(), {}))
    return status.protections(now, state)["db", "n"].health, [one.label for one in problems]


def test_a_snapshot_is_due_once_and_overdue_after_another_period():
    assert schedule.due_at(NOON, state_with()) == NOON
    assert schedule.due_at(NOON + 9 * HOUR, state := state_with(GOOD)) == NOON + HOUR
    assert summary(NOON + 2 * HOUR, state) == ("ok", [])
    assert summary(NOON + 2 * HOUR + 1, state) == ("overdue", ["Snapshot overdue"])
    assert schedule.due_at(NOON - 99 * HOUR, state) <= NOON - 99 * HOUR, "the clock was set back"
    suspended = state_with(GOOD, settings=replace(SETTINGS, suspended=True))
    assert (schedule.due_at(NOON, suspended), summary(NOON, suspended)[1]) == (0, ["Snapshots suspended"])


def test_failures_never_push_the_last_good_snapshot_out_of_the_history():
    state = state_with(GOOD)
    for number in range(3 * admission.HISTORY_LENGTH):
        state = state.with_changes([Put(run := Snapshot(id=f"f{number}"))], state.version + 1, state.at + 1)
        command = RecordSnapshot(snapshot=replace(run, state="failed", errors=("down",)))
        changes, _ = RULES.table.find(command).admit(NOON, state, command)
        state = state.with_changes(changes, state.version + 1, state.at + 1)
    assert len(state.snapshots) == admission.HISTORY_LENGTH + 1
    assert summary(NOON, state) == ("failed", ["Snapshot failed"])
    assert status.protections(NOON, state)["db", "n"].entry.taken_at == NOON


def test_weekly_verifications_read_every_part_and_never_go_past_a_failure():
    def verify(state, now, *errors):
        run = Snapshot(
            id=f"v{now}", verify=True, scheduled=True, requested_at=verification.due(now, state), ended_at=now,
            state="failed" if errors else "complete", errors=errors,
        )  # fmt: skip
        assert run.requested_at
        state = state.with_changes([Put(run)], state.version + 1, state.at + 1)
        assert run.requested_at < now or not verification.due(now, state)
        assert schedule.due_at(now, state) == NOON + HOUR, "it does not count as a snapshot"
        return state, verification.part_of(state, run)

    state, now, parts = state_with(GOOD), NOON, []
    assert not verification.due(now, state)
    for _ in range(12):
        state, part = verify(state, now := now + verification.WEEK)
        parts.append(part)
    assert sorted(parts) == [(number, 12) for number in range(1, 13)]
    state, damaged = verify(state, now := now + verification.WEEK, "damaged")
    assert "Verification failed" in summary(now, state)[1]
    assert verify(state, now + verification.WEEK)[1] == damaged
    for changes in ({"verify_weeks": -1}, {"suspended": True}):
        assert not verification.due(now, state_with(GOOD, settings=replace(SETTINGS, **changes)))


def test_selection_leaves_out_only_what_it_says_and_joins_the_volumes_of_a_container():
    user = (VolumeContainer(id="one", name="one", running=True),)
    listing = [
        LocalVolume(name="a", containers=user),
        LocalVolume(name="b", containers=user),
        LocalVolume(name="misspelt", labels={"io.swarmpy.snapshot": "flase"}),
        LocalVolume(name="labelled", labels={"io.swarmpy.snapshot": "false"}),
        LocalVolume(name="cache-1"),
        LocalVolume(name="f" * 64),
        LocalVolume(name="lost+found"),
        LocalVolume(name="/root/.ssh"),
        LocalVolume(name="plugin", driver="rexray", on_disk=False),
        LocalVolume(name="claimed", on_disk=True, options={"o": "bind", "device": "/etc"}),
        LocalVolume(name="nfs", on_disk=False, options={"type": "nfs", "device": ":/"}),
        LocalVolume(name="bound", on_disk=False, options={"o": "bind", "device": "/srv"}),
    ]
    found = selection.select(
        state_with(GOOD), replace(SETTINGS, exclude=("cache-*",)), {"m": listing, "n": "down"}
    )
    assert found.groups == [{"m": ("a", "b")}, {"m": ("misspelt",)}]
    reasons = {"nfs": "remote", "plugin": "remote", "bound": "device", "claimed": "device"}
    assert found.left_out == {(name, "m"): reason for name, reason in reasons.items()}
    assert found.excluded == {("labelled", "m"), ("cache-1", "m"), *found.left_out}
    assert found.errors == {("db", "n"): "down"}


@pytest.mark.parametrize(
    "volume",
    [
        LocalVolume(name="../other"),
        LocalVolume(name=".."),
    ],
)
def test_a_volume_that_no_engine_would_report_is_not_stored(volume):
    found = selection.select(state_with(GOOD), SETTINGS, {"m": [volume]})
    assert (found.groups, list(found.errors)) == ([], [(volume.name, "m")])


def test_retention_keeps_what_a_manifest_or_a_restore_needs():
    tags = {
        "old": ("volume", "volume=db"), "restored": ("volume", "volume=db"), "torn": ("volume", "volume=db"),
        "kept": ("volume", "volume=db"), "only": ("volume", "volume=unlisted"), "probe": ("probe",),
        "future": ("role-of-a-later-version",), "first": ("manifest", "uses=old", "uses=restored", "uses=kept"),
        "newest": ("manifest", "uses=kept", "uses=lost"),
    }  # fmt: skip
    stored = [ResticSnapshot(id=key, time=0, host="h", tags=value) for key, value in tags.items()]
    assert retention.removable(NOON, stored, ["first", "newest"], ["restored"]) == [
        "first",
        "old",
        "torn",
        "probe",
    ]
    assert retention.removable(NOON, stored[:-2], []) == []
    assert [message[-4:] for message in retention.missing_parts(stored)] == ["lost"]


@pytest.mark.parametrize(
    ("update", "message"),
    [
        (Update(repository={"location": "s3:other/bucket"}), "needs a password"),
        (Update(repository={"location": "s3:other/bucket", "password": "p"}), "needs --env-file"),
        (Update(repository={"location": "s3:https://id:hunter2@host/bucket"}), "invalid S3"),
        (Update(repository={"location": "sftp://user:hunter2@host//path"}), "invalid SFTP"),
        (Update(repository={"location": "relative"}), "unsupported repository"),
        (Update(repository={"env": KEYS | {"RESTIC_PASSWORD_COMMAND": "hunter2"}}), "not supported"),
        (Update(schedule="hourly"), "invalid schedule"),
        (Update(keep={"daily": 0}), "invalid retention"),
        (Update(freeze_timeout=HOUR), "invalid freeze timeout"),
        (Update(verify_weeks=257), "invalid number of weeks"),
        (Update(command_timeout=-1), "invalid command timeout"),
    ],
)
def test_bad_settings_are_refused_without_quoting_a_credential(update, message):
    with pytest.raises((HttpError, InvalidArgument), match=message) as error:
        updated(NOON, SETTINGS, update)
    assert "hunter2" not in str(error.value)


def test_a_policy_keeps_the_latest_snapshots_unless_it_says_how_many():
    policies = {"hourly": 24}, {"hourly": 24, "last": 1}, {}
    kept = [updated(NOON, SETTINGS, Update(keep=policy)).keep for policy in policies]
    assert kept == [{"last": 5, "hourly": 24}, *policies[1:]]


def test_configuring_a_repository_makes_snapshots_no_rarer():
    update = Update(repository={"location": "/backups", "password": "secret"})
    built_in = built_in_snapshots(NOON, Repository(location="built-in", password="secret"))
    before = None, built_in, replace(built_in, schedule="*/15 * * * *"), replace(SETTINGS, schedule="@daily")
    schedules = [updated(NOON, old, update).schedule for old in before]
    assert schedules == ["@hourly", "@hourly", "*/15 * * * *", "@daily"]


def test_no_command_restores_a_volume_from_a_snapshot_that_is_older_than_it():
    def volume(name):
        return Volume(id=name, name=name, node_id="n", node_name="n", users=(VolumeUser("shop_db", 1),))

    state = state_with(Service(id="db", name="shop_db", spec=spec_of("shop_db")), volume("old"))
    state = state.with_changes([Put(volume("new"))], state.version + 1, NOON + HOUR)
    runs = [Snapshot(id=f"s{hours}", restic_id="r", started_at=NOON + hours * HOUR) for hours in (0, 2)]
    before_0_9 = ResticSnapshot(id="r", time=0, host="", tags=("complete",))
    found = restore_points.StackPoints(state, "shop", Access(state, None)).of(
        runs, {run.id: before_0_9 for run in runs}
    )
    assert [[text.split()[-1] for text in found[run.id].commands] for run in runs] == [
        ["old"],
        ["new", "old"],
    ]
