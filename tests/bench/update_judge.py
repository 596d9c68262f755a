"""How often a healthy update fails or notifies, and how soon a bad one fails, on simulated traffic.

python -m tests.bench.update_judge [--updates 400]
"""

import argparse
import random
import statistics
from dataclasses import dataclass

from swarmpy.model.specs import SECOND
from swarmpy.model.streams.traffic import Outcomes, TaskTraffic
from swarmpy.plan.traffic import trend
from swarmpy.plan.traffic.updates import AFTERWARDS, MAX_EXTENSION
from tests.report import Report

MONITOR = 5


@dataclass(frozen=True)
class Case:
    """Shares of errors. They come in runs of `burst`, and all requests fail in the `outage` seconds."""

    before: float = 0.001
    after: float = 0.001
    rate: float = 20
    burst: int = 1
    outage: range = range(0)
    history: int = 300


HEALTHY = {
    "0.1% errors": Case(),
    "1% errors": Case(0.01, 0.01),
    "10% errors": Case(0.1, 0.1),
    "10% errors, 0.2 requests/s": Case(0.1, 0.1, rate=0.2),
    "10% errors, observed for only 5 s before": Case(0.1, 0.1, history=5),
    "50% errors, 5 requests/s": Case(0.5, 0.5, rate=5),
    "1% errors, in runs of 3": Case(0.01, 0.01, burst=3),
    "1% errors, in runs of 10": Case(0.01, 0.01, burst=10),
    "All requests fail for 3 s": Case(outage=range(2, 5)),
    "All requests fail for 3 s, and 1% otherwise": Case(0.01, 0.01, outage=range(2, 5)),
}
BAD = {
    "50% errors, 20 requests/s": Case(after=0.5),
    "50% errors, 5 requests/s": Case(after=0.5, rate=5),
    "50% errors, 5 requests/s, observed for only 5 s before": Case(after=0.5, rate=5, history=5),
    "50% errors, 1 request/s": Case(after=0.5, rate=1),
    "50% errors, 0.1 requests/s": Case(after=0.5, rate=0.1),
    "20% errors, 5 requests/s": Case(after=0.2, rate=5),
    "5% errors, 20 requests/s": Case(after=0.05),
}


class Clients:
    def __init__(self, rng: random.Random, case: Case) -> None:
        self._rng, self._case, self._failing = rng, case, 0

    def send(self, seconds: float, share: float) -> Outcomes:
        requests = errors = 0
        while (seconds := seconds - self._rng.expovariate(self._case.rate)) > 0:
            if self._rng.random() < share / self._case.burst:
                self._failing += self._case.burst
            requests += 1
            errors += self._failing > 0
            self._failing = max(0, self._failing - 1)
        return Outcomes(requests, errors)


def update(rng: random.Random, case: Case) -> tuple[str, int]:
    """Return "failed", "notified" or "passed", and the seconds that the update took."""
    clients, seen = Clients(rng, case), trend.Trend()
    earlier = clients.send(max(0, case.history - 15), case.before)
    latest = clients.send(min(15, case.history), case.before)
    before = trend.Baseline(trend.usual_failures(earlier + latest, latest, Outcomes()))

    def look(now: int, seconds: int) -> None:
        sample = clients.send(seconds, 1 if now in case.outage else case.after)
        settled = sample if now * SECOND > trend.GRACE else Outcomes()
        seen.add(now * SECOND, before, TaskTraffic(sample), settled, excused=False)

    for took in range(1, MONITOR + MAX_EXTENSION // SECOND + 1):
        look(took, 1)
        if seen.worse:
            return "failed", took
        if took >= MONITOR and not seen.suspicion:
            break
    for later in range(5, AFTERWARDS // SECOND, 5):
        look(took + later, 5)
        if seen.worse:
            return "notified", took
    return "passed", took


def healthy_rows(rng: random.Random, count: int):
    yield "| Both versions alike | Failed | Notified afterwards | Took longer | Longest, in seconds |"
    yield "|---|---|---|---|---|"
    for name, case in HEALTHY.items():
        ends, times = zip(*(update(rng, case) for _ in range(count)), strict=True)
        shares = ends.count("failed"), ends.count("notified"), sum(one > MONITOR for one in times)
        yield f"| {name} | {' | '.join(f'{one / count:.1%}' for one in shares)} | {max(times)} |"


def bad_rows(rng: random.Random, count: int):
    yield "| Bad version | Failed | Median seconds | Only notified | Missed |"
    yield "|---|---|---|---|---|"
    for name, case in BAD.items():
        runs = [update(rng, case) for _ in range(count)]
        times = [took for end, took in runs if end == "failed"]
        rest = (f"{sum(end == one for end, _ in runs) / count:.1%}" for one in ("notified", "passed"))
        median = f"{statistics.median(times):.0f}" if times else ""
        yield f"| {name} | {len(times) / count:.1%} | {median} | {' | '.join(rest)} |"


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.update_judge", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--updates", type=int, default=400, help="simulated updates for each row")
    options, rng = parser.parse_args(), random.Random(0)
    with Report("tests.bench.update_judge") as report:
        report.add(
            f"Each row is {options.updates:,} updates. The rate is 20 requests/s unless it says otherwise."
        )
        report.add(*healthy_rows(rng, options.updates))
        report.add(*bad_rows(rng, options.updates))


if __name__ == "__main__":
    main()
