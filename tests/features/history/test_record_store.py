"""The contract of the store of figures and events, and what SQLite's files withstand."""

import pytest

from swarmpy.features.history.adapter import periods, records
from swarmpy.model.streams.records import DAY, Record, Span
from swarmpy.sim.fakes.history_records import SimRecords

HOURS = Span("hours", 0, 1000 * DAY)


@pytest.fixture
def files(tmp_path, monkeypatch):
    monkeypatch.setattr(periods, "MAX_RESERVED_BYTES", 0)
    made = records.SqliteRecords(tmp_path)
    yield made
    made.clear()


@pytest.fixture(params=["real", "fake"])
def store(request, files):
    return files if request.param == "real" else SimRecords()


def fill(store, kind="hours"):
    store.put(Record(kind, day * DAY, "", 1, bytes(100_000)) for day in (1, 2, 3))


def days(store, kind="hours"):
    return [record.at // DAY for record in store.read(Span(kind, 0, HOURS.until))]


async def test_the_highest_version_stays(store):
    await store.run(lambda: store.put(Record("hours", DAY, "k", n, b"%d" % n) for n in (1, 3, 2)))
    assert list(store.read(HOURS)) == [Record("hours", DAY, "k", 3, b"3")]
    assert list(store.versions(HOURS)) == [(DAY, "k", 3)]
    assert not list(store.read(Span("hours", 0, DAY)))


def test_minutes_stay_for_two_days_and_hours_for_90(store):
    fill(store)
    fill(store, "minutes")
    store.expire(4 * DAY + 1)
    assert (days(store, "minutes"), days(store)) == ([2, 3], [1, 2, 3])
    store.expire(93 * DAY + 1)
    assert (days(store, "minutes"), days(store)) == ([], [3])
    store.clear()
    assert not days(store)


def test_a_damaged_file_costs_its_own_day_and_is_named(files, tmp_path):
    fill(files)
    files.expire(0)
    (tmp_path / "hours" / "172800.db").write_bytes(b"garbage" * 1000)
    assert days(files) == [1, 3]
    assert files.problems(HOURS) == ["its file of hours for 1970-01-03 (UTC) was damaged"]
    fill(files)
    assert days(files) == [1, 2, 3]


def test_the_files_never_fill_a_disk(files, monkeypatch):
    fill(files)
    monkeypatch.setattr(records, "MAX_BYTES", 300_000)
    files.expire(0)
    assert days(files) == [2, 3]
    monkeypatch.setattr(periods.PeriodFiles, "has_room", lambda _: False)
    with pytest.raises(OSError, match="nearly full"):
        fill(files)
    assert "nearly full" in files.problems(HOURS)[0]
