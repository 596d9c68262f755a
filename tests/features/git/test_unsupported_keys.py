"""`pre_start` and `provider` are refused, except in a service that runs without them already."""

import pytest

from tests.features.git.commits import commits

__all__ = ["commits"]

PLAIN = "services:\n  web:\n    image: app:1\n"
KEYS = {"pre_start": "[{command: [migrate, $UNSET]}]", "provider": "{type: model}"}


@pytest.mark.parametrize("key", KEYS)
def test_only_a_new_service_is_refused(commits, key):
    text = f"{PLAIN}    {key}: {KEYS[key]}\n"
    assert f"`{key}` is not supported" in commits.push(text, "failed")
    assert not commits.state.services.rows
    commits.push(f"{PLAIN}    {key}: []\n")
    [before] = commits.state.services
    assert f"`{key}` is skipped: it is not supported" in commits.push(text)
    assert [service.spec for service in commits.state.services] == [before.spec]


def test_a_provider_is_not_told_to_set_an_image(commits):
    output = commits.push(f"{PLAIN}  db:\n    provider: {{type: cloud}}\n", "failed")
    assert "compose.yaml:5: services.db.provider is not supported" in output
