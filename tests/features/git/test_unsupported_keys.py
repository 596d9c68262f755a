"""Keys that a commit may not have, or only with a grant."""

import pytest

from swarmpy.plan.access.view import redact_spec
from tests.features.git.commits import commits

__all__ = ["commits"]

PLAIN = "services:\n  web:\n    image: app:1\n"
KEYS = {"pre_start": "[{command: [migrate, $UNSET]}]", "provider": "{type: model}"}


@pytest.mark.parametrize("key", KEYS)
def test_a_refused_key_changes_nothing(commits, key):
    commits.push(f"{PLAIN}    {key}: []\n")
    [before] = commits.state.services
    assert f"services.web.{key} is not supported" in commits.push(
        f"{PLAIN}    {key}: {KEYS[key]}\n", "failed"
    )
    assert [service.spec for service in commits.state.services] == [before.spec]


def test_a_provider_is_not_told_to_set_an_image(commits):
    output = commits.push(f"{PLAIN}  db:\n    provider: {{type: cloud}}\n", "failed")
    assert "compose.yaml:5: services.db.provider is not supported" in output


@pytest.mark.parametrize(
    ("key", "harmless", "reaching"),
    [
        ("post_start", "[{command: a, user: root}]", "[{command: a}, {command: b, privileged: true}]"),
        ("pre_stop", "[{command: a}]", "[{command: a, privileged: true}]"),
        ("ipc", "none", "host"),
        ("cpu_shares", "512", "4096"),
        ("runtime", "runc", "nvidia"),
        *((key, "''", "host") for key in ("pid", "uts", "cgroup", "userns_mode")),
    ],
)
def test_a_key_that_reaches_into_the_node_needs_the_grant(commits, key, harmless, reaching):
    commits.push(f"{PLAIN}    {key}: {harmless}\n")
    text = f"{PLAIN}    {key}: {reaching}\n"
    assert f"`{key}` (line 4) needs the grant privileged" in commits.push(text, "failed")
    commits.grant("privileged")
    commits.push(text)


def test_a_viewer_sees_no_hook(commits):
    commits.push(f"{PLAIN}    post_start: [{{command: login hunter2}}]\n")
    [service] = commits.state.services
    assert ("hunter2" in service.spec, "hunter2" in redact_spec(service.spec)) == (True, False)
