"""How often the canary judge aborts a healthy version, and how soon it aborts a bad one, on simulated traffic.

python -m tests.bench.canary_judge [--steps 400]

The peer is a fixed threshold, the usual rule of rollout controllers. It sees the same requests.
"""

import argparse
import random
import statistics

from swarmpy.plan.canary.judge import FAIL, MIN_REQUESTS, WAIT, judge
from tests.report import Report
from tests.traffic import Version, windows

USUAL = Version(errors=0.001)
HEALTHY = {
    "0.1% errors": (USUAL, USUAL, {}),
    "1% errors": (Version(errors=0.01), Version(errors=0.01), {}),
    "10% errors": (Version(errors=0.1), Version(errors=0.1), {}),
    "1% errors, at a share of 50%": (Version(errors=0.01), Version(errors=0.01), {"percent": 50}),
    "Outages of a shared dependency, 5% of the time": (USUAL, USUAL, {"outages": 0.05}),
    "1% errors, in runs of 3": (Version(errors=0.01, burst=3), Version(errors=0.01, burst=3), {}),
    "1% errors, in runs of 10": (Version(errors=0.01, burst=10), Version(errors=0.01, burst=10), {}),
    "Widely spread latency, canary 20% slower": (Version(spread=1.5), Version(spread=1.5, ms=48), {}),
    "Cold start: 20 times slower for 15 s": (USUAL, Version(errors=0.001, slow=range(16)), {}),
    "A pause: 20 times slower for 2 s": (USUAL, Version(errors=0.001, slow=range(20, 22)), {}),
}
BAD = {
    "Only errors": Version(errors=1),
    "20% errors": Version(errors=0.2),
    "5% errors": Version(errors=0.05),
    "10 times slower": Version(ms=400),
    "3 times slower": Version(ms=120),
}


def outcome(looks) -> tuple[str, int, int, bool]:
    """Return the last verdict, its time, the canary's requests, and whether the threshold was ever crossed."""
    result, crossed = None, False
    for now, window in looks:
        canary = window.canary
        crossed |= canary.requests >= MIN_REQUESTS and canary.errors > 0.01 * canary.requests
        if result is None or result[0] != FAIL:
            result = judge(window, now).outcome, now, canary.requests
        if result[0] == FAIL and crossed:
            break
    return *result, crossed


def healthy_rows(rng: random.Random, steps: int):
    yield "| Both versions healthy | Aborted | Still waiting after 2 min | Aborted by a threshold of 1% errors |"
    yield "|---|---|---|---|"
    for name, (stable, canary, options) in HEALTHY.items():
        verdicts, _, _, crossed = zip(
            *(outcome(windows(rng, stable, canary, **options)) for _ in range(steps)), strict=True
        )
        shares = (verdicts.count(FAIL), verdicts.count(WAIT), sum(crossed))
        yield f"| {name} | {' | '.join(f'{one / steps:.1%}' for one in shares)} |"


def bad_rows(rng: random.Random, steps: int):
    yield "| Bad canary | Aborted within 2 min | Still waiting | Median seconds | Median requests that it served |"
    yield "|---|---|---|---|---|"
    for name, canary in BAD.items():
        runs = [outcome(windows(rng, USUAL, canary)) for _ in range(steps)]
        caught, waiting = [run for run in runs if run[0] == FAIL], sum(run[0] == WAIT for run in runs)
        medians = (
            f"{statistics.median(run[column] for run in caught):.0f}" if caught else "" for column in (1, 2)
        )
        yield f"| {name} | {len(caught) / steps:.1%} | {waiting / steps:.1%} | {' | '.join(medians)} |"


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.canary_judge", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--steps", type=int, default=400, help="simulated steps for each row")
    options, rng = parser.parse_args(), random.Random(0)
    with Report("tests.bench.canary_judge") as report:
        report.add(f"Each row is {options.steps:,} steps.")
        report.add(*healthy_rows(rng, options.steps))
        report.add(*bad_rows(rng, options.steps))


if __name__ == "__main__":
    main()
