"""Bad input to the commands that restore from snapshots."""

from __future__ import annotations

import pytest

from tests.api.conftest import rig  # noqa: F401  fixtures
from tests.backup.test_commands import api_fixture, run  # noqa: F401  fixtures

SNAPSHOT = ("restore", "--from-snapshot", "/backups", "--password-file", "key")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("restore",), "name a backup file, or a repository"),
        (("restore", "--at", "1h", "key"), "--at applies only to --from-snapshot"),
        ((*SNAPSHOT, "key"), "takes no backup file"),
        (SNAPSHOT[:3], "needs a password"),
        ((*SNAPSHOT, "--at", "yesterday"), "is not a timestamp"),
        (("restore", "--from-snapshot", "backups"), "unsupported repository"),
        (SNAPSHOT, "already part of a swarm"),
        (("snapshot", "restore"), "name one volume"),
        (("snapshot", "restore", "--list", "data"), "name one volume"),
        (("snapshot", "restore", "--cancel", "--overwrite", "data"), "cannot be combined"),
        (("snapshot", "restore", "--as", "", "--overwrite", "data"), "--as is empty"),
        (("snapshot", "restore", "--as", "../data", "data"), "invalid volume name"),
        (("snapshot", "restore", "data"), "no repository is configured"),
    ],
)
async def test_bad_input_changes_nothing(api, run, words, said):  # noqa: F811  a fixture
    before = api.control.current
    code, output = await run(*words)
    assert (code, api.local.calls, api.control.current) == (1, [], before)
    assert said in output
