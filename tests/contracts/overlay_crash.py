"""A fork server whose children each run one KernelOverlay call and exit before a given step.

    python -m tests.contracts.overlay_crash FOLDER HOME

Reads one JSON line ([call, arguments, step]) and prints the child's exit status. Forking from a
single-threaded process makes each crash take milliseconds.
"""

import asyncio
import os
import sys
import traceback
from typing import Any

import msgspec

from swarmpy.adapters.overlay import KernelOverlay
from swarmpy.ports import Link, Neighbor, VethPort

CRASH_EXIT_CODE = 137
TYPES: dict[str, Any] = {
    "ensure": tuple[Link],
    "update_neighbors": tuple[str, tuple[Neighbor, ...], tuple[Neighbor, ...]],
    "add_veth": tuple[VethPort],
    "remove_veth": tuple[str, str],
    "remove": tuple[str],
    "clear": tuple[()],
}


def child(directory: str, home: str, name: str, arguments: Any, at: int) -> None:
    taken = 0

    def step(word: str) -> None:
        nonlocal taken
        if taken == at:
            os._exit(CRASH_EXIT_CODE)
        taken += 1

    async def call() -> None:
        await getattr(KernelOverlay(directory, home, step), name)(*msgspec.convert(arguments, TYPES[name]))

    try:
        asyncio.run(call())
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def main() -> None:
    directory, home = sys.argv[1:]
    for line in sys.stdin:
        name, arguments, at = msgspec.json.decode(line)
        pid = os.fork()
        if pid == 0:
            child(directory, home, name, arguments, at)
        print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)


if __name__ == "__main__":
    main()
