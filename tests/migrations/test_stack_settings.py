"""A followed stack's routes become its settings. tests/features/git/test_manual.py has manual changes."""

import pytest

from swarmpy.migrations.state import convert
from swarmpy.plan.access.followed_routes import authorized
from tests.migrations.released import stored_state


@pytest.mark.parametrize("version", ["0.6.0", "0.7.0", "0.8.0"])
def test_the_routes_of_a_repository_become_settings(version):
    stored = stored_state(version)
    state = convert(stored).state
    assert (len(stored.stack_settings), list(state.stack_settings.rows)) == (0, ["blog"])
    setting = state.stack_settings["blog"].routes["blog.test"]
    assert (setting.service, setting.replaces) == ("blog_web", True)
    assert setting.options == {"tls": ("off",), "eject": ("false",)}
    user = state.users[state.follows["blog"].user_id]
    assert [route.host for route in authorized(state, user, "blog")] == ["blog.test"]
