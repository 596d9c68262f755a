"""A manager reads only converted state, while its log stays the same as that of an older manager."""

import asyncio

import pytest
from msgspec.structs import replace

from swarmpy.manager.store import Store
from swarmpy.manager.writer import Writer
from swarmpy.migrations import state as migrations
from swarmpy.migrations.state import convert
from swarmpy.model import codec
from swarmpy.model.kinds import REGISTRY
from swarmpy.plan import levels
from swarmpy.state import serialization
from swarmpy.state.changes import Batch, Delete, Put
from swarmpy.state.cluster_state import apply
from swarmpy.streams import backup_file
from tests.features.rules import RULES
from tests.manager.fakes import LocalLog
from tests.manager.writer_harness import StepClock
from tests.migrations.released import VERSIONS, image, plaintext, stored_state


def loaded(version):
    store = Store()
    store.load(image(version))()
    return store


def replicate(store, older, *items):
    """Apply an older leader's entry to both replicas, and return the older one's state."""
    batch = Batch(based_on=older.version, at=older.at + 1, changes=tuple(map(Put, items)))
    assert store.apply(older.version + 1, codec.encode(batch))
    return apply(older, batch, older.version + 1)[0]


@pytest.mark.parametrize("version", VERSIONS)
def test_a_snapshot_and_a_backup_are_converted_alike_and_once(version):
    state = loaded(version).state
    assert state == backup_file.decode(plaintext(version)).state
    assert state.cluster.feature_level == levels.PREVIOUS_LEVEL
    assert convert(state).changes == ()


@pytest.mark.parametrize("version", VERSIONS)
def test_a_conversion_keeps_the_versions_that_a_leader_checks(version):
    stored = stored_state(version)
    converted = convert(stored)
    for change in converted.changes:
        old, new = stored.object(*change.key), converted.state.object(*change.key)
        assert new.version == (old.version if old else 0)


@pytest.mark.parametrize("version", VERSIONS)
def test_a_leader_that_stops_after_any_change_leaves_the_rest_to_the_next(version):
    stored = stored_state(version)
    whole = convert(stored)
    for count in range(len(whole.changes)):
        assert convert(stored.with_unstamped(whole.changes[:count])).state == whole.state


def test_entries_in_the_old_format_are_converted_and_the_replicas_stay_equal():
    store, older = loaded("0.4.0"), stored_state("0.4.0")
    seen = []
    store.watch(lambda _before, after: seen.append(after.cluster.health_grace))
    older = replicate(store, older, replace(older.cluster, worker_token="new"))
    older = replicate(store, older, replace(next(iter(older.nodes)), manager_address="192.0.2.1:2377"))
    assert (seen, older.cluster.health_grace) == ([True, True], False)
    assert (store.state.cluster.worker_token, store.state.version) == ("new", older.version)
    assert store.state.nodes == older.nodes
    assert store.save()() == serialization.save(older)


def test_an_entry_replaces_no_converted_object_that_it_leaves_unchanged():
    store, older = loaded("0.8.0"), stored_state("0.8.0")
    before, keys = store.state, [change.key for change in store.conversions]
    replicate(store, older, older.service_named("web"))
    assert keys
    assert all(store.state.object(*key) is before.object(*key) for key in keys)


@pytest.mark.parametrize("version", VERSIONS)
def test_the_conversions_need_only_their_inputs(version):
    stored = stored_state(version)
    others = [kind for kind in REGISTRY.values() if kind.name not in migrations.INPUTS]
    bare = stored.with_unstamped(Delete(kind.name, one.id) for kind in others for one in stored.table(kind))
    assert convert(bare).changes == convert(stored).changes
    assert {change.key[0] for change in convert(stored).changes} <= migrations.INPUTS


def test_a_task_of_the_last_old_entry_counts_as_older_than_the_defaults():
    store, older = loaded("0.4.0"), stored_state("0.4.0")
    older = replicate(store, older, *older.nodes)
    older = replicate(store, older, replace(next(iter(older.tasks)), id="new", created_at=0))
    assert store.state.tasks == older.tasks
    assert older.with_changes(store.conversions).cluster.upgraded_at > older.tasks["new"].created_at


def test_changes_of_tasks_and_nodes_and_a_current_cluster_run_no_conversion(monkeypatch):
    store, older = loaded("0.8.0"), stored_state("0.8.0")
    runs = []
    monkeypatch.setattr(migrations, "CONVERSIONS", (lambda state: runs.append(state) or (),))
    for _ in range(2):
        older = replicate(store, older, older.tasks_of(older.service_named("web").id)[0], *older.nodes)
    older = replicate(store, older, replace(older.cluster, feature_level=levels.FEATURE_LEVEL))
    older = replicate(store, older, *older.services)
    assert (runs, store.state) == ([], older)


@pytest.mark.parametrize("version", VERSIONS)
async def test_a_leader_commits_the_conversions_before_it_plans(version):
    store = loaded(version)
    log = LocalLog(store)
    log._index = store.state.version
    writer = Writer(log, store, StepClock(), rules=RULES)
    leading = asyncio.create_task(writer.lead())
    await writer.ready.wait()
    leading.cancel()
    await asyncio.wait([leading])
    assert store.conversions == ()
    assert serialization.load(store.save()()) == store.state
    assert store.state.cluster.health_grace
