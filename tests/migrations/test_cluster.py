"""A cluster that skips releases gets the defaults of a new one."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.migrations.state import convert
from swarmpy.model.commands import JoinNode
from swarmpy.model.lifecycle import Role
from swarmpy.plan import levels
from swarmpy.plan.restore import DEFAULT_GRACE, restore
from swarmpy.state.changes import Put
from tests.features.rules import RULES
from tests.migrations.released import stored_state


def test_settings_that_nobody_chose_get_their_defaults():
    stored = stored_state("0.2.0")
    chosen = json.dumps({"Labels": {"io.swarmpy.health-grace": "off"}})
    state = convert(stored.with_unstamped([Put(replace(stored.cluster, spec=chosen))])).state
    cluster = state.cluster
    assert (cluster.health_grace, cluster.memory_guard, cluster.volume_affinity) == (False, True, "auto")
    assert cluster.snapshots.repository.is_built_in
    assert all(task.created_at < cluster.upgraded_at for task in state.tasks)


def test_a_cluster_that_has_the_defaults_changes_only_its_level():
    stored = stored_state("0.8.0")
    assert convert(stored).state.cluster == replace(stored.cluster, feature_level=levels.PREVIOUS_LEVEL)


@pytest.mark.parametrize(("version", "is_suspended"), [("0.2.0", False), ("0.7.0", True), ("0.8.0", True)])
def test_a_restore_suspends_only_a_repository_that_the_original_had(version, is_suspended):
    state = convert(stored_state(version)).state
    manager = JoinNode(
        id="n" * 25,
        role=Role.MANAGER,
        address="192.0.2.9",
        certificate="",
        feature_level=levels.FEATURE_LEVEL,
    )
    restored = restore(state.at + 1, state, manager, "192.0.2.9:2377", DEFAULT_GRACE, RULES)
    assert restored.cluster.snapshots.suspended == is_suspended


def test_snapshot_settings_that_gave_workers_the_credentials_use_the_gateway():
    settings = stored_state("0.3.0").cluster.snapshots
    assert settings.legacy_nodes is None
    assert convert(stored_state("0.3.0")).state.cluster.snapshots == replace(settings, legacy_nodes=())


@pytest.mark.parametrize(("autolock", "key"), [(False, ""), (True, "key")])
def test_an_unlock_key_is_kept_only_with_autolock(autolock, key):
    stored = stored_state("0.2.0")
    spec = json.dumps({"EncryptionConfig": {"AutoLockManagers": autolock}})
    cluster = replace(stored.cluster, spec=spec, unlock_key="key")
    assert convert(stored.with_unstamped([Put(cluster)])).state.cluster.unlock_key == key
