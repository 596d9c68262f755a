"""Power-cut test for the Raft log under write load.

    python -m tests.uml.power --cuts 50 --seed 1    run a campaign; --write records its figures
    python -m tests.uml.power --unsynced            disable fdatasync; must fail

The log writes numbered entries to ext4 on a User-mode Linux block device, and prints each number to a serial
line once `propose` returns. The kernel is then killed with SIGKILL, which loses everything not yet written to
the device. After the next boot, the log must contain every acknowledged number exactly once and nothing that
was never proposed.
"""

import argparse
import asyncio
import json
import os
import random
import sys
import tempfile
import time
import tty
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.adapters.raft.killing import WRITERS, check, child, watch
from tests.uml import machine

BOOT_TIMEOUT = 90.0
"""Boot timeout in seconds."""
EARLY_CUT_WINDOW = 4.0
"""Window in seconds for cuts during boot and log recovery."""
MAX_ACKS = 400
"""Maximum acknowledgements before a cut."""


def run_writer(first: int, *, bulk: bool, unsynced: bool) -> None:
    """Run the writer inside the machine. `unsynced` makes fdatasync a no-op, to simulate a bug."""
    if unsynced:
        os.fdatasync = lambda file: None
    out = os.open(machine.SERIAL_DEVICE, os.O_WRONLY | os.O_NOCTTY)
    tty.setraw(out)
    asyncio.run(child(machine.DISK, out, first, bulk=bulk))


@contextmanager
def _start_writer(image: Path, first: int, *, bulk: bool, unsynced: bool) -> Iterator[machine.Running]:
    words = [sys.executable, "-m", "tests.uml.power", "--guest", str(first)]
    words += ["--bulk"] * bulk + ["--unsynced"] * unsynced
    with machine.running(words, disk=image) as begun:
        yield begun


def cuts(number: int, seed: int, *, unsynced: bool = False) -> dict[str, Any]:
    """Cut the power `number` times, then boot once more. Raises AssertionError for lost or phantom
    entries.
    """
    rng = random.Random(seed)
    acked: set[int] = set()
    sent = opened = 0
    started = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="swarmpy-power-") as place:
        image = Path(place) / "disk"
        machine.image(image)
        for turn in range(number + 1):
            last = turn == number
            early = not last and turn % 5 == 4
            acks = 2 if last else rng.randint(2, MAX_ACKS)
            seconds = rng.uniform(0, EARLY_CUT_WINDOW) if early else BOOT_TIMEOUT
            with _start_writer(image, sent, bulk=turn % 2 == 1, unsynced=unsynced) as begun:
                lines = watch(begun.voice, 10**9 if early else acks, seconds, begun.cut)
            assert lines or early, f"the log did not open within {BOOT_TIMEOUT:g} s"
            if lines:
                opened += 1
                assert lines[0].startswith("held "), lines[0]
                check(json.loads(lines[0][5:]), acked, sent)
            said = [int(line) for line in lines[1:]]
            acked |= set(said)
            sent = max([sent, *said]) + WRITERS + 1 + 1000  # never reuse numbers in flight
    return {
        "cuts": number,
        "opened": opened,
        "acked": len(acked),
        "lost": 0,
        "seconds": round(time.monotonic() - started, 1),
    }


def main() -> None:
    """Run the campaign, or the writer if inside the machine."""
    parser = argparse.ArgumentParser(prog="python -m tests.uml.power")
    parser.add_argument("--cuts", type=int, default=5)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--unsynced", action="store_true")
    parser.add_argument("--write", action="store_true", help="put the figures into docs/reference")
    parser.add_argument("--guest", type=int, default=None, help=argparse.SUPPRESS)
    parser.add_argument("--bulk", action="store_true", help=argparse.SUPPRESS)
    asked = parser.parse_args()
    if asked.guest is not None:
        run_writer(asked.guest, bulk=asked.bulk, unsynced=asked.unsynced)
    else:
        from tests.report import RELIABILITY, Report  # not available inside the machine

        with Report("tests.uml.power", write=asked.write, page=RELIABILITY) as report:
            found = cuts(asked.cuts, asked.seed, unsynced=asked.unsynced)
            report.add(
                f"{found['cuts']} power cuts in {found['seconds']:.0f} s. The log was reopened {found['opened']} times (the other "
                f"cuts came before it was open). Of {found['acked']:,} acknowledged entries, none was lost."
            )


if __name__ == "__main__":
    main()
