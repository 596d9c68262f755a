"""How long every command and request takes, on a small cluster and on a large one with a week of history.

    python -m tests.bench.interfaces [--seed 1] [--stacks 250] [--rounds 3] [--only TEXT]      needs root

It times the CLI, the docker CLI, the API over TLS and the dashboard's requests (cases.py). The daemons are real
and their Engines are fakes (node.py), so no time includes the start of a container. Each stack has two volumes,
four releases and 4,000 log lines (week.py). A read counts with the median of its rounds, and a write runs once.

The growth is the ratio of the times on both clusters, divided by that of the answers' sizes. The last
table compares the lists of 300 and 3,000 services (listing.py).
"""

import argparse
import sys
import tempfile
import time
from pathlib import Path

from tests.bench.interfaces import listing, timing, week
from tests.bench.interfaces.cluster import fake_cluster, isolate
from tests.bench.results import number
from tests.report import Report

SMALL = 10
ROWS = 15
Timings = dict[tuple[str, str], timing.Timing]


def measure(stacks: int, options: argparse.Namespace) -> Timings:
    found: Timings = {}
    with (
        tempfile.TemporaryDirectory(prefix="swarmpy-bench-") as folder,
        fake_cluster(Path(folder)) as cluster,
    ):
        started = time.monotonic()
        for step in week.generate(cluster, options.seed, stacks):
            print(f"{stacks} stacks: {step} after {time.monotonic() - started:.0f} s")
        values = timing.prepare(cluster, options.seed)
        for interface, text, one in timing.measure(cluster, values, options.rounds, options.only):
            print(f"  {one.seconds:7.3f} s {one.size:9,} B  {interface}: {text} {one.error}")
            found[interface, text] = one
    return found


def rankings(small: Timings, large: Timings) -> list[list[str]]:
    """Return Markdown tables of the slowest reads and writes, and of the fastest growth."""

    def growth(key: tuple[str, str]) -> float:
        answers = max(large[key].size / max(small[key].size, 1), 1)
        return large[key].seconds / small[key].seconds / answers

    def table(title: str, keys: list[tuple[str, str]]) -> list[str]:
        lines = [f"| {title} | Interface | Small (s) | Large (s) | Growth |", "|---" * 5 + "|"]
        for key in keys[:ROWS]:
            figures = map(number, (small[key].seconds, large[key].seconds, growth(key)))
            lines.append(f"| `{key[1]}` | {key[0]} | {' | '.join(figures)} |")
        return lines

    timed = sorted((key for key in large if large[key].kind != "setup"), key=lambda key: -large[key].seconds)
    return [
        table("Slowest reads", [key for key in timed if large[key].kind == "read"]),
        table("Slowest writes", [key for key in timed if large[key].kind == "write"]),
        table("Fastest growth", sorted(timed, key=growth, reverse=True)),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.interfaces", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--stacks", type=int, default=250, help="The size of the large cluster (%(default)s)")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", default="", help='Run the cases that contain this text, such as "read"')
    options = parser.parse_args()
    isolate()
    with Report("tests.bench.interfaces") as report:
        small, large = measure(SMALL, options), measure(options.stacks, options)
        for table in rankings(small, large):
            report.add(*table)
        with tempfile.TemporaryDirectory(prefix="swarmpy-bench-") as folder:
            report.add(*listing.measure(Path(folder)))
    if failed := [key for timings in (small, large) for key, one in timings.items() if one.error]:
        sys.exit(f"FAILED: {failed}")


if __name__ == "__main__":
    main()
