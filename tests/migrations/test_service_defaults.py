"""The services in each release's backup get their labels. tests/upgrade/test_stored_defaults.py deploys over such ones."""

import pytest

from swarmpy.migrations.state import convert
from swarmpy.plan.admission.default_labels import TIMEZONE
from tests.migrations.released import VERSIONS, stored_state
from tests.upgrade.release import since


@pytest.mark.parametrize("version", VERSIONS)
def test_only_a_schedule_from_before_0_9_0_is_labelled(version):
    stored = stored_state(version)
    state = convert(stored).state
    labelled = [service.name for service in state.services if TIMEZONE.is_on(service.view)]
    assert labelled == ([] if version in since("0.8.0")[1:] else ["yearly"])
    assert state.service_named("yearly").runs == stored.service_named("yearly").runs


@pytest.mark.parametrize("version", since("0.3.0"))
def test_all_routes_hide_dotfiles_under_a_leader_of_the_previous_release(version):
    state = convert(stored_state(version)).state
    assert {service.hides_dotfiles for service in state.services if service.view.routes} == {True}
