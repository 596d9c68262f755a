"""Very many seeds, on all cores, as long as there is time.

python -m tests.sim.campaign --seeds 1000..20999 --write               all of them (some three hours on two cores)
python -m tests.sim.campaign --seeds 1000..20999 --minutes 60 --write  as many as that allows; begin the next run after them

Ctrl-C ends it after the seeds that are being played; these count, too. Ends with status 1 if a seed was
broken; what it says of one holds the command that plays it again. What belongs here: sharing out, and adding
up. What does not: playing (`swarmpy sim`), the seeds of the suite (scenarios/test_cluster.py).
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from datetime import UTC, datetime

from tests.report import RELIABILITY, Report, flag

STRETCH = 50
"""Seeds that one process plays."""
PLAYED = re.compile(
    r"^seed (\d+): (ok|BROKEN) .*?([\d.]+) s virtual, \d+ steps, (\d+) acknowledged, faults: (.*)$",
    re.MULTILINE,
)
BROKEN = re.compile(r"^seed \d+: BROKEN .*?^replay: .*?$", re.MULTILINE | re.DOTALL)
ROW = re.compile(r"^\| \d+\.\.\d+ \|.*$", re.MULTILINE)
"""What earlier runs have written."""


@dataclass
class Tally:
    """What came of them."""

    seeds: int = 0
    virtual: float = 0.0
    acknowledged: int = 0
    faults: Counter[str] = field(default_factory=Counter)
    broken: list[str] = field(default_factory=list)

    def add(self, said: str) -> None:
        """Count what `swarmpy sim` printed."""
        for seed, state, virtual, acknowledged, faults in PLAYED.findall(said):
            self.seeds += 1
            self.virtual += float(virtual)
            self.acknowledged += int(acknowledged)
            self.faults.update({kind: int(times) for kind, times in re.findall(r"(\S+)×(\d+)", faults)})
            if state == "BROKEN":
                self.broken.append(seed)


class Campaign:
    """Stretches of seeds, one after the other, in one process a core."""

    def __init__(self, first: int, last: int, minutes: float) -> None:
        self.tally, self.reached = Tally(), first - 1
        self._left = iter(range(first, last + 1, STRETCH))
        self._last, self._end = last, time.monotonic() + 60 * minutes
        self._lock, self._players = threading.Lock(), set[subprocess.Popen[str]]()

    def run(self) -> None:
        """Until all is played, the time is over, or somebody interrupts it: then what is under way counts, too."""
        cores = os.cpu_count() or 1
        with ThreadPoolExecutor(cores) as pool:
            lives = [pool.submit(self._lives) for _ in range(cores)]
            try:
                try:
                    wait(lives)
                except KeyboardInterrupt:
                    self._end = time.monotonic()
                for life in lives:
                    life.result()
            finally:
                self._end = 0.0
                with self._lock:
                    for player in self._players:
                        player.kill()

    def _lives(self) -> None:
        for first, last in self._stretches():
            words = ["--world", "cluster", "--seeds", f"{first}..{last}"]
            command = [sys.executable, "-m", "swarmpy.sim.main", *words]
            player = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            with self._lock:
                self._players.add(player)
                if not self._end:
                    player.kill()
            said, _ = player.communicate()
            with self._lock:
                self._players.discard(player)
                if self._end:
                    self.count(first, last, said)

    def count(self, first: int, last: int, said: str) -> None:
        """Take in what the player of these seeds printed; one that ended early is as bad as a broken seed."""
        before = self.tally.seeds
        self.tally.add(said)
        for broken in BROKEN.findall(said):
            print(broken)
        if self.tally.seeds - before != last - first + 1:
            self.tally.broken.append(f"{first}..{last} ended early")
            print(said[-5000:])
        self.reached = max(self.reached, last)
        print(f"{last}: {len(self.tally.broken)} of {self.tally.seeds:,} broken")

    def _stretches(self) -> Iterator[tuple[int, int]]:
        while time.monotonic() < self._end:
            with self._lock:
                first = next(self._left, None)
            if first is None:
                return
            yield first, min(first + STRETCH - 1, self._last)


def main() -> int:
    """See the file's charter."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.sim.campaign",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--seeds", default="1000..20999", metavar="A..B", help="B included (default: %(default)s)"
    )
    parser.add_argument("--minutes", type=float, default=24 * 60.0, help="begin nothing after so many")
    flag(parser)
    asked = parser.parse_args()
    first, last = map(int, asked.seeds.split(".."))
    before = ROW.findall(RELIABILITY.read_text())
    with Report("tests.sim.campaign", write=asked.write, page=RELIABILITY) as report:
        campaign = Campaign(first, last, asked.minutes)
        campaign.run()
        tally = campaign.tally
        report.add(
            "| Seeds | Date | Virtual hours | Faults | Requests acknowledged | Failing seeds |",
            "|---|---|---|---|---|---|",
            *before,
            f"| {first}..{campaign.reached} | {datetime.now(UTC):%Y-%m-%d} | {tally.virtual / 3600:.1f} | "
            f"{tally.faults.total():,} | {tally.acknowledged:,} | {', '.join(tally.broken) or 'none'} |",
        )
    return 1 if tally.broken else 0


if __name__ == "__main__":
    sys.exit(main())
