"""Runs the preflight checks on a small disk: `python -m tests.node.small_disk DIRECTORY`.

Run it in a private mount namespace, since it mounts a tmpfs on DIRECTORY. Prints a JSON object with the error
message for each disk state.
"""

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

from swarmpy.daemon import SystemDependencies
from swarmpy.model.errors import FailedPrecondition
from swarmpy.node.preflight import check_disk, manager_blocker
from tests.adapters.raft.fakes import FakeTransport, ListStateMachine, Network
from tests.adapters.raft.one_member import wait_until_leader


async def message(tools: SystemDependencies) -> str:
    try:
        await check_disk(tools)
    except FailedPrecondition as refused:
        return refused.message
    return await manager_blocker(tools, "127.0.0.1:0")


async def manage(tools: SystemDependencies) -> None:
    """Run a Raft log until it holds a few megabytes."""
    encryptor, transport = tools.make_encryptor(create=True), FakeTransport(Network(1), "a")
    log = tools.make_log(
        "a", "a:2377", transport, ListStateMachine(), encryptor, bootstrap=True, on_empty_log=lambda: None
    )
    await log.start()
    await wait_until_leader(log)
    for _ in range(8):
        await log.propose(bytes(1 << 19))
    await log.stop()


async def main(directory: str) -> None:
    def mount(*options: str) -> None:
        subprocess.run(["mount", "-t", "tmpfs", "-o", ",".join(options), "small", directory], check=True)

    mount("size=65m")
    tools, said = SystemDependencies(Path(directory), "unix:///nowhere"), {}
    said["large enough"] = await message(tools)
    await manage(tools)
    said["large enough without what an earlier membership left"] = await message(tools)
    mount("remount", "size=8m")
    said["small"] = await message(tools)
    ballast = Path(directory, "ballast")
    with ballast.open("wb", buffering=0) as file:
        file.write(bytes(8 << 20))
    said["full"] = await message(tools)
    ballast.unlink()
    mount("remount", "ro")
    said["read-only"] = await message(tools)
    assert os.listdir(directory) == [], "the check must leave no files"
    tools.disk.close()
    print(json.dumps(said))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
