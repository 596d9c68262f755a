"""The history, the checkpoint and the addresses' journal that releases since 0.5.0 wrote are understood."""

import subprocess
from functools import cache
from types import SimpleNamespace

import pytest

from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.volumes import copies
from swarmpy.features.addresses.agent import journal
from swarmpy.features.history.adapter.logs import FileLogs
from swarmpy.features.history.adapter.records import SqliteRecords
from swarmpy.features.history.plan.records import unpack
from swarmpy.features.snapshots.adapter.restic import make_restic
from swarmpy.model.objects import Repository
from swarmpy.model.snapshots import within
from swarmpy.model.streams.kept_logs import OUTPUT, REQUESTS, Query
from swarmpy.model.streams.records import DAY, Event, Period, Span
from swarmpy.streams import backup_file
from tests.upgrade.release import BACKUPS, OTHER_FILES, STATES, passphrase, since


@pytest.fixture(params=since("0.5.0"))
def version(request):
    return request.param


@pytest.fixture
def files(tmp_path, version):
    for archive in (STATES[version], OTHER_FILES[version]):
        subprocess.run(["tar", "-xzf", archive, "--no-same-owner", "-C", tmp_path], check=True)
    return tmp_path


@pytest.fixture
def state(version):
    return stored_state(version)


@cache
def stored_state(version):
    return backup_file.read(BACKUPS[version].read_bytes(), passphrase(version)).state


@pytest.mark.parametrize(("kind", "text"), [(OUTPUT, b"started version 1"), (REQUESTS, b"/front-page")])
async def test_the_log_history_has_its_lines(files, state, kind, text):
    logs = FileLogs(files / "history/logs", SimpleNamespace(now=lambda: state.at), lambda: None)
    replies = [reply async for reply in logs.search(Query(kind=kind, names=("wiki",), text=text))]
    await logs.close()
    assert [text in line[-1] for reply in replies for line in reply.lines] == [True]
    assert not any(reply.damaged for reply in replies)


@pytest.mark.parametrize(("kind", "content"), [("events", Event), ("minutes", Period)])
def test_every_record_of_the_timeline_and_the_charts_opens(files, state, kind, content):
    store = SqliteRecords(files / "history/records")
    records = list(store.read(Span(kind, 0, state.at + DAY)))
    store.clear()
    assert len(list(unpack(records, content))) == len(records) > 0


@pytest.mark.parametrize("version", ["0.5.0", "0.6.0", "0.7.0", "0.8.0"])
def test_the_checkpoint_on_disk_is_the_one_in_the_state(files, state):
    [checkpoint] = state.checkpoints
    assert (checkpoint.service, checkpoint.volumes, checkpoint.phase) == ("wiki", ("wiki",), "kept")
    assert copies.asides(files / "wiki") == [checkpoint.number]
    copy = copies.path_in(files / "wiki", checkpoint.number)
    record = copies.read_record(copy)
    assert (record.number, record.state) == (checkpoint.number, "complete")
    assert (copy / "_data/versions").read_text() == "1\n"


@pytest.mark.restic
@pytest.mark.root
@pytest.mark.parametrize("version", since("0.9.0"))
async def test_the_checkpoint_in_the_repository_is_the_one_in_the_state(files, state, version):
    [checkpoint] = state.checkpoints
    [stored] = checkpoint.stored
    assert (checkpoint.service, stored.name, checkpoint.phase) == ("wiki", "wiki", "kept")
    repository = Repository(location=str(files / "repository"), password=passphrase(version))
    restic = make_restic(files / "cache", "here")
    await restic.restore(within(repository, stored.directory), stored.snapshot, str(files / "out"))
    assert (files / "out/_data/versions").read_text() == "1\n"


def test_the_agent_remembers_its_floating_address(files, state):
    disk = FileDisk(files)
    try:
        [assignment] = journal.load(disk).addresses
    finally:
        disk.close()
    [address] = state.addresses
    assert (assignment.address, assignment.router_id) == (address.name, address.floating.router_id)
