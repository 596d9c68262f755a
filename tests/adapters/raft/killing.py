"""Repeatedly kill a process that acknowledges numbered writes: `python -m tests.adapters.raft.killing`.

Each round forks a child (so that Python starts only once) that opens the log, reports its contents and makes
concurrent proposals. It reports each one through a pipe after `propose` returns. The child gets SIGKILL after
a number of acknowledgements or milliseconds, both derived from the seed. Prints a JSON object, or fails an
assertion.
"""

import asyncio
import json
import os
import random
import select
import signal
import sys
import time
from collections.abc import Callable
from functools import partial

from tests.adapters.raft.one_member import make_log, wait_until_leader

WRITERS = 8


async def child(directory: str, out: int, first: int, *, bulk: bool) -> None:
    """Open the log, report its contents and write until killed."""
    log, machine = make_log(directory, bulk=bulk)
    await log.start()
    await wait_until_leader(log)
    held = [int(word) for word in machine.values()]
    os.write(out, f"held {json.dumps(held)}\n".encode())
    numbers = iter(range(first, 1 << 30))

    async def write() -> None:
        for number in numbers:
            await log.propose(b"%d" % number)
            os.write(out, b"%d\n" % number)

    await asyncio.gather(*(write() for _ in range(WRITERS)))


def spawn(directory: str, first: int, *, bulk: bool) -> tuple[int, int]:
    """Fork a child, and return its PID and the pipe to read from."""
    back, out = os.pipe()
    process = os.fork()
    if process == 0:
        os.close(back)
        try:
            asyncio.run(child(directory, out, first, bulk=bulk))
        finally:
            os._exit(1)
    os.close(out)
    return process, back


def watch(back: int, acks: int, seconds: float, kill: Callable[[], None]) -> list[str]:
    """Read until `acks` lines arrive or `seconds` pass, then kill the child and read the rest."""
    said = b""
    until = time.monotonic() + seconds
    while said.count(b"\n") < acks and (left := until - time.monotonic()) > 0:
        if select.select([back], [], [], left)[0]:
            piece = os.read(back, 65536)
            assert piece, "the child ended by itself"
            said += piece
    kill()
    while piece := os.read(back, 65536):
        said += piece
    os.close(back)
    return said[: said.rfind(b"\n") + 1].decode().splitlines()


def kill_and_wait(process: int) -> None:
    """Send SIGKILL and wait for the process to exit."""
    os.kill(process, signal.SIGKILL)
    os.waitpid(process, 0)


def check(held: list[int], acked: set[int], sent: int) -> None:
    """Check that each acknowledged write is stored exactly once, and that nothing unsent is stored."""
    assert acked <= set(held), f"lost: {sorted(acked - set(held))[:10]}"
    assert len(held) == len(set(held)), "something was applied twice"
    assert not held or max(held) < sent


def main(directory: str, seed: int, rounds: int) -> None:
    rng = random.Random(seed)
    acked: set[int] = set()
    sent = opened = 0
    for number in range(rounds):
        early = number % 4 == 3
        acks = rng.randint(1, 250)
        process, back = spawn(directory, sent, bulk=number % 2 == 1)
        moment = rng.uniform(0.0, 0.05) if early else 30.0
        lines = watch(back, 10**9 if early else acks, moment, partial(kill_and_wait, process))
        if lines:
            opened += 1
            assert lines[0].startswith("held ")
            check(json.loads(lines[0][5:]), acked, sent)
        said = [int(line) for line in lines[1:]]
        acked |= set(said)
        sent = max([sent, *said]) + WRITERS + 1 + 1000  # never reuse numbers that were in flight
    process, back = spawn(directory, sent, bulk=False)
    lines = watch(back, 2, 30.0, partial(kill_and_wait, process))
    check(json.loads(lines[0][5:]), acked, sent)
    snapshots = len(os.listdir(os.path.join(directory, "raft/snapshot")))
    print(json.dumps({"acked": len(acked), "opened": opened, "snapshots": snapshots}))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
