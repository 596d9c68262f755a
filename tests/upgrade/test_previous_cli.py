"""The previous release's CLI, which a CI job may keep for long, deploys to this version's API."""

import asyncio
import subprocess
import sys

from tests.api.conftest import rig
from tests.upgrade import release

__all__ = ["rig"]


FILE = """
services:
  web:
    image: web:1
    x-routes: [{host: shop.test, port: 80, tls: "off"}]
    environment: {MODE: production}
    volumes: ["files:/files"]
  worker: {image: "worker:1", deploy: {replicas: 2}}
volumes: {files: {}}
"""


async def test_it_deploys_a_file_as_this_versions_cli_does(rig, tmp_path):
    async def deploy(*prefix):
        cli = [*prefix, sys.executable, "-m", "swarmpy", "-H", f"unix://{rig.socket}"]
        command = [*cli, "stack", "deploy", "-d", "--resolve-image=never", "-c-", "shop"]
        await asyncio.to_thread(subprocess.run, command, input=FILE, text=True, check=True)
        return {service.name: service.spec for service in rig.control.current.services}

    specs = await deploy(*release.check_out(tmp_path, release.LATEST))
    assert specs.keys() == {"shop_web", "shop_worker"}
    assert await deploy() == specs
