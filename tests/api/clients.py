"""Clients of the API server under test: the docker CLI and a metrics scraper."""

import asyncio
import os
import shutil

from tests.api.conftest import Rig


async def docker(rig: Rig, *words: str, code: int = 0) -> str:
    """Run the CLI and return its stdout and stderr."""
    program = shutil.which("docker")
    assert program, "the docker CLI is not installed: install docker.io"
    environment = {
        "DOCKER_HOST": f"unix://{rig.socket}",
        "PATH": os.environ["PATH"],
        "HOME": str(rig.socket.parent),
    }
    process = await asyncio.create_subprocess_exec(
        program, *words, env=environment, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    output, _ = await process.communicate()
    assert process.returncode == code, output.decode()
    return output.decode()


async def scrape(rig: Rig) -> str:
    status, text = await rig.call("GET", "/metrics")
    assert status == 200, text
    return text
