"""Compare the lives of generated projects under Compose and under swarmpy. Needs root, and `tools/setup.sh test`."""

import argparse
import itertools
import sys
import time
from collections import Counter

from tests import docker_compose
from tests.oracle import life, projects
from tests.oracle.differences import Step


def seeds(text: str) -> list[int]:
    first, _, last = text.partition("..")
    found = list(range(int(first), int(last or first) + 1))
    if not found:
        raise ValueError(text)
    return found


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.oracle", description=__doc__)
    parser.add_argument("seeds", type=seeds, nargs="+", help="a seed, or FIRST..LAST")
    parser.add_argument(
        "--nodes", type=int, nargs="+", default=[1], help="cluster sizes, which batches take in turn"
    )
    parser.add_argument("--batch", type=int, default=25, help="how many projects share a pair of labs")
    parser.add_argument("--no-snapshots", dest="snapshots", action="store_false", help="saves much CPU time")
    parser.add_argument("--show", action="store_true", help="only print the Compose files")
    options = parser.parse_args()
    if min(options.batch, *options.nodes) < 1:
        parser.error("--batch and --nodes must be at least 1")
    chosen = [projects.generate(seed) for seed in dict.fromkeys(itertools.chain(*options.seeds))]
    if options.show:
        for project in chosen:
            print(
                *(f"# {project.name}/{name}\n{project.files()[name]}" for name in project.documents), sep="\n"
            )
        return 0
    if missing := docker_compose.missing():
        parser.error(f"this {missing}")
    sys.stdout.reconfigure(line_buffering=True)
    started = time.monotonic()
    differing = set()
    allowed = Counter()
    for batch, nodes in zip(
        itertools.batched(chosen, options.batch, strict=False), itertools.cycle(options.nodes)
    ):
        print(f"Seeds {batch[0].seed} to {batch[-1].seed}, nodes: {nodes}")
        with life.living(batch, nodes) as lived:
            if not options.snapshots:
                lived.swarmpy.disable_snapshots()
            try:
                for step in Step:
                    lived.take(step)
            finally:
                print(lived.report())
        differing |= {one.project.seed for one in lived.differences}
        allowed.update(lived.used_rows)
    for case, count in allowed.most_common():
        print(f"Allowed {count} times: {case}")
    print(
        f"{len(differing)} of {len(chosen)} projects differ, after {time.monotonic() - started:.0f} s:",
        *sorted(differing),
    )
    return 1 if differing else 0


if __name__ == "__main__":
    sys.exit(main())
