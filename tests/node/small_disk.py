"""What a machine with a small disk is told that asks to be a node: `python -m tests.node.small_disk FOLDER`, in
a mount namespace of its own. FOLDER becomes a tmpfs that goes away with the process.

Prints a JSON object: the sentence for each state of the disk.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

from swarmpy.daemon import RealTools
from swarmpy.model.errors import FailedPrecondition
from swarmpy.node.preflight import try_disk, unfit
from tests.adapters.raft.fakes import FakeWire, ListMachine, Network
from tests.adapters.raft.one_member import leading


async def sentence(tools: RealTools) -> str:
    try:
        await try_disk(tools)
    except FailedPrecondition as refused:
        return refused.message
    return await unfit(tools, "127.0.0.1:0")


async def manage(tools: RealTools) -> None:
    """Be a manager for a while, whose log takes some megabytes."""
    sealer, wire = tools.sealer(create=True), FakeWire(Network(1), "a")
    log = tools.log("a", "a:2377", wire, ListMachine(), sealer, bootstrap=True, begins=lambda: None)
    await log.start()
    await leading(log)
    for _ in range(8):
        await log.propose(bytes(1 << 19))
    await log.stop()


async def main(folder: str) -> None:
    def mount(*options: str) -> None:
        subprocess.run(["mount", "-t", "tmpfs", "-o", ",".join(options), "small", folder], check=True)

    mount("size=65m")
    tools, said = RealTools(Path(folder), "unix:///nowhere"), {}
    said["large enough"] = await sentence(tools)
    await manage(tools)
    said["large enough without what an earlier membership left"] = await sentence(tools)
    mount("remount", "size=8m")
    said["small"] = await sentence(tools)
    ballast = Path(folder, "ballast")
    with ballast.open("wb", buffering=0) as file:
        file.write(bytes(8 << 20))
    said["full"] = await sentence(tools)
    ballast.unlink()
    mount("remount", "ro")
    said["read-only"] = await sentence(tools)
    assert os.listdir(folder) == [], "a trial leaves nothing behind"
    tools.disk.close()
    print(json.dumps(said))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
