"""Long simulation campaign: runs a range of seeds on all cores, within a time limit.

    python -m tests.sim.campaign --seeds 1000..20999 --write               all (about 8 hours on two cores)
    python -m tests.sim.campaign --seeds 1000..20999 --minutes 60 --write  as many as fit
    python -m tests.sim.campaign --world repairs --minutes 60 --write      the same for another scenario

Ctrl-C stops after the seeds in progress, which are still counted. The exit status is 1 if a seed failed, and
the output includes the command to replay it.
"""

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

from tests.report import RELIABILITY, Report, add_write_option

BATCH_SIZES = {"cluster": 50, "repairs": 10}
"""Number of seeds per child process, by scenario."""
RESULT_LINE = re.compile(
    r"^seed (\d+): (ok|BROKEN) .*?([\d.]+) s virtual, \d+ steps, (\d+) acknowledged, faults: (.*)$",
    re.MULTILINE,
)
BROKEN = re.compile(r"^seed \d+: BROKEN .*?^replay: .*?$", re.MULTILINE | re.DOTALL)


@dataclass
class Tally:
    """Totals over all seeds run."""

    seeds: int = 0
    virtual: float = 0.0
    acknowledged: int = 0
    faults: Counter[str] = field(default_factory=Counter)
    broken: list[str] = field(default_factory=list)

    def add(self, output: str) -> None:
        """Add the results in the output of `swarmpy sim`."""
        for seed, state, virtual, acknowledged, faults in RESULT_LINE.findall(output):
            self.seeds += 1
            self.virtual += float(virtual)
            self.acknowledged += int(acknowledged)
            self.faults.update({kind: int(times) for kind, times in re.findall(r"(\S+)×(\d+)", faults)})
            if state == "BROKEN":
                self.broken.append(seed)


class Campaign:
    """Runs batches of seeds in child processes, one per core."""

    def __init__(self, first: int, last: int, minutes: float, world: str = "cluster") -> None:
        self._world, self._batch_size = world, BATCH_SIZES[world]
        self.tally, self.reached = Tally(), first - 1
        self._left = iter(range(first, last + 1, self._batch_size))
        self._last, self._end = last, time.monotonic() + 60 * minutes
        self._lock, self._children = threading.Lock(), set[subprocess.Popen[str]]()

    def run(self) -> None:
        """Run until all seeds are done, time is up or Ctrl-C is pressed. Batches in progress are counted."""
        cores = os.cpu_count() or 1
        with ThreadPoolExecutor(cores) as pool:
            futures = [pool.submit(self._run_batches) for _ in range(cores)]
            try:
                try:
                    wait(futures)
                except KeyboardInterrupt:
                    self._end = time.monotonic()
                for future in futures:
                    future.result()
            finally:
                self._end = 0.0
                with self._lock:
                    for child in self._children:
                        child.kill()

    def _run_batches(self) -> None:
        for first, last in self._batches():
            words = ["--world", self._world, "--seeds", f"{first}..{last}"]
            command = [sys.executable, "-m", "swarmpy.sim.main", *words]
            child = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            with self._lock:
                self._children.add(child)
                if not self._end:
                    child.kill()
            output, _ = child.communicate()
            with self._lock:
                self._children.discard(child)
                if self._end:
                    self.count(first, last, output)

    def count(self, first: int, last: int, output: str) -> None:
        """Record the output of one batch. A batch that ended early counts as a failure."""
        before = self.tally.seeds
        self.tally.add(output)
        for broken in BROKEN.findall(output):
            print(broken)
        if self.tally.seeds - before != last - first + 1:
            self.tally.broken.append(f"{first}..{last} ended early")
            print(output[-5000:])
        self.reached = max(self.reached, last)
        print(f"{last}: {len(self.tally.broken)} of {self.tally.seeds:,} broken")

    def _batches(self) -> Iterator[tuple[int, int]]:
        while time.monotonic() < self._end:
            with self._lock:
                first = next(self._left, None)
            if first is None:
                return
            yield first, min(first + self._batch_size - 1, self._last)


def main() -> int:
    """Run a campaign, report its totals and return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.sim.campaign",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--seeds", default="1000..20999", metavar="A..B", help="seeds A to B inclusive (default: %(default)s)"
    )
    parser.add_argument("--minutes", type=float, default=24 * 60.0, help="start no new batch after this time")
    parser.add_argument("--world", choices=BATCH_SIZES, default="cluster", help="the scenario")
    add_write_option(parser)
    args = parser.parse_args()
    first, last = map(int, args.seeds.split(".."))
    section = "" if args.world == "cluster" else f"--world {args.world}"
    with Report("tests.sim.campaign", write=args.write, page=RELIABILITY, section=section) as report:
        campaign = Campaign(first, last, args.minutes, args.world)
        campaign.run()
        tally = campaign.tally
        report.add(
            "| Seeds | Virtual hours | Faults | Requests acknowledged | Failing seeds |",
            "|---|---|---|---|---|",
            f"| {first}..{campaign.reached} | {tally.virtual / 3600:.1f} | "
            f"{tally.faults.total():,} | {tally.acknowledged:,} | {', '.join(tally.broken) or 'none'} |",
        )
    return 1 if tally.broken else 0


if __name__ == "__main__":
    sys.exit(main())
