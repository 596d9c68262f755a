"""Fill a real file system under a running Raft log.

Run `python -m tests.adapters.raft.filling FOLDER` in a private mount namespace. FOLDER becomes a tmpfs of a
few megabytes that disappears with the process. Prints a JSON object, or fails an assertion.
"""

import asyncio
import json
import os
import shutil
import subprocess
import sys

from swarmpy.adapters.raft.errors import DiskError
from swarmpy.ports import RaftError
from tests.adapters.raft.one_member import make_log, wait_until_leader

SIZE = "3m"
BALLAST = 1 << 20
BALLAST_PIECES = 2


def free(directory: str) -> int:
    return shutil.disk_usage(directory).free


async def fill(directory: str) -> dict[str, object]:
    for number in range(BALLAST_PIECES):
        with open(f"{directory}/ballast{number}", "wb") as file:
            file.write(bytes(BALLAST))
    log, machine = make_log(directory)
    await log.start()
    await wait_until_leader(log)
    acked: list[bytes] = []
    while log.failure is None:
        word = b"%06d " % len(acked) * 150
        try:
            await log.propose(word)
        except RaftError:
            break
        acked.append(word)
    await log.failed.wait()
    first = log.failure
    await log.stop()
    errors: list[str] = []
    before = free(directory)
    for _ in range(3):
        try:
            await log.start()
        except DiskError as error:
            errors.append(str(error))
    after = free(directory)
    leftovers = [name for _, _, names in os.walk(directory) for name in names if name.endswith(".tmp")]
    for number in range(BALLAST_PIECES):
        os.unlink(f"{directory}/ballast{number}")
    await log.start()
    await wait_until_leader(log)
    held = machine.values()
    assert held[: len(acked)] == acked, "something acknowledged is lost"
    assert len(held) <= len(acked) + 1
    await log.propose(b"after")
    await log.stop()
    again, second = make_log(directory)
    await again.start()
    await wait_until_leader(again)
    assert second.values() == [*held, b"after"]
    await again.stop()
    return {
        "acked": len(acked),
        "failure": first,
        "refusals": errors,
        "kept_free": after - before,
        "leftovers": leftovers,
    }


def main(directory: str) -> None:
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={SIZE}", "full", directory], check=True)
    print(json.dumps(asyncio.run(fill(directory))))


if __name__ == "__main__":
    main(sys.argv[1])
