"""The defaults of the settings that nobody chose, and the choices that outlive an update."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels.settings import AFFINITY, HISTORY, SETTINGS, THRESHOLD, Setting
from swarmpy.model.objects import Cluster
from swarmpy.plan.cluster.defaults import adopt, check_choices, with_spec

OLD = Cluster(id="c")
each_setting = pytest.mark.parametrize("setting", SETTINGS, ids=lambda setting: setting.flag)


def spec(setting: Setting, value: str) -> str:
    return json.dumps({"Labels": {setting.label: value}})


def test_an_old_cluster_gets_every_default() -> None:
    assert adopt(OLD) == replace(
        OLD,
        volume_affinity="auto",
        disk_threshold=85,
        log_rotation=True,
        ingress_isolation=True,
        history_bytes=1 << 30,
        memory_guard=True,
        replace_ejected=True,
        health_grace=True,
    )


@each_setting
def test_a_chosen_old_value_is_kept_and_changes_no_other_setting(setting: Setting) -> None:
    chosen = with_spec(OLD, spec(setting, setting.old))
    adopted = adopt(chosen)
    assert adopted == replace(adopt(OLD), spec=chosen.spec, **{setting.field: setting.parse(setting.old)})
    assert adopt(adopted) == adopted


@each_setting
@pytest.mark.parametrize("sent", ["{}", '{"Labels": null}', '{"Labels": {"team": "a"}}'])
def test_a_spec_without_the_label_erases_no_choice(setting: Setting, sent: str) -> None:
    updated = with_spec(with_spec(OLD, spec(setting, setting.old)), sent)
    assert updated.view.labels == {**(json.loads(sent).get("Labels") or {}), setting.label: setting.old}
    assert getattr(adopt(updated), setting.field) == setting.parse(setting.old)
    assert with_spec(updated, spec(setting, setting.default)).view.labels == {setting.label: setting.default}


def test_a_stored_value_whose_label_was_dropped_is_kept() -> None:
    adopted = adopt(replace(OLD, disk_threshold=70, history_bytes=1 << 25))
    assert (adopted.disk_threshold, adopted.history_bytes) == (70, 1 << 25)


def test_off_was_chosen_in_a_cluster_that_was_created_with_the_setting_on() -> None:
    adopted = adopt(replace(OLD, volume_affinity="auto"))
    assert (adopted.disk_threshold, adopted.log_rotation, adopted.memory_guard) == (0, False, True)


def test_a_chosen_affinity_does_not_make_an_old_cluster_look_newer() -> None:
    assert adopt(with_spec(OLD, spec(AFFINITY, "auto"))).disk_threshold == 85


@pytest.mark.parametrize("setting", [AFFINITY, THRESHOLD, HISTORY])
def test_an_invalid_stored_label_is_no_choice(setting: Setting) -> None:
    stored = replace(OLD, spec=spec(setting, "perhaps"))
    assert adopt(stored) == replace(adopt(OLD), spec=stored.spec)
    assert with_spec(stored, "{}") == OLD


@each_setting
def test_an_invalid_value_is_refused(setting: Setting) -> None:
    with pytest.raises(InvalidArgument, match="perhaps"):
        check_choices(spec(setting, "perhaps"))
