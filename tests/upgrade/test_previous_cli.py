"""The previous release's CLI, which a CI job may keep for long, deploys to this version's API."""

import asyncio
import subprocess
import sys
from functools import partial

import pytest

from tests.api.conftest import rig
from tests.upgrade import release

__all__ = ["rig"]


@pytest.mark.parametrize(
    ("setting", "key"),
    [("network_mode: 'service:vpn'", "network_mode"), ("pre_start: [{command: migrate}]", "pre_start")],
)
async def test_a_key_that_it_leaves_to_the_daemon_is_refused(rig, tmp_path, setting, key):
    cli = [*release.check_out(tmp_path, release.LATEST), sys.executable, "-m", "swarmpy"]
    command = [
        *cli,
        "-H",
        f"unix://{rig.socket}",
        "stack",
        "deploy",
        "-d",
        "--resolve-image=never",
        "-c-",
        "a",
    ]
    deploy = partial(asyncio.to_thread, subprocess.run, command, capture_output=True, text=True)
    file = "services: {vpn: {image: 'vpn:1'}, app: {image: 'app:1', %s}}"

    refused = await deploy(input=file % setting)
    assert (refused.returncode, len(rig.control.current.services)) == (1, 0)
    assert f"`{key}" in refused.stderr
    assert (await deploy(input=file % "")).returncode == 0
