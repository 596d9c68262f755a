"""CPU of an idle manager's daemon with many routed services, and with none.

    python -m tests.bench.idle_routes [--routes 30] [--release VERSION] [--profile] [--write]      needs root

Each cluster is a lab of one node, and all are measured in the same seconds. With `--profile`, the present code
also prints what each of its loops costs, which adds a little to its total.
"""

import argparse
import os
import time
from contextlib import ExitStack

from swarmpy.model.labels import ROUTES_LABEL
from tests.bench import accounted
from tests.bench.calls import cpu_seconds
from tests.bench.contenders import Swarmpy, spec_of
from tests.bench.idle import SETTLE_TIME, print_profile, wait_for_tasks
from tests.bench.results import Samples, table
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import WEB_1
from tests.report import Report, add_write_option
from tests.upgrade import release


def start(stack: ExitStack, version: str, routes: int, *, profile: bool) -> Swarmpy:
    """Return a cluster of that release, or of the present code, once its sites run."""
    name = f"idle-{os.getpid()}-{version.replace('.', '')}-{routes}"
    one = Swarmpy(stack.enter_context(temporary_lab(name, managers=1, workers=0, with_cluster=False)))
    if version:
        one.name = f"swarmpy {version}"
        one.wrapper = release.check_out(one.lab.folder / "release", version)
    elif profile:
        one.wrapper = accounted.wrapper(one.lab.folder)
    one.form()
    template = spec_of("", 1, WEB_1)["TaskTemplate"]
    for number in range(routes):
        labels = {ROUTES_LABEL: f"site{number}.test,tls=internal"}
        one.create(f"site{number}", 1, TaskTemplate=template, Labels=labels)
    wait_for_tasks(one, routes)
    return one


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.idle_routes", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--routes", type=int, default=30)
    parser.add_argument("--release", choices=release.since("0.3.0"), help="Also measure this release")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=30, help="Of each round (%(default)s)")
    parser.add_argument("--profile", action="store_true")
    add_write_option(parser)
    options, samples = parser.parse_args(), Samples()
    with Report("tests.bench.idle_routes", write=options.write) as report, ExitStack() as stack:
        clusters = {
            start(stack, version, routes, profile=options.profile): routes
            for version in (["", options.release] if options.release else [""])
            for routes in (0, options.routes)
        }
        profiled = [one.lab for one in list(clusters)[:2] if options.profile]
        time.sleep(2 * SETTLE_TIME)
        for lab in profiled:
            accounted.collect(lab, lab.folder)
        for _ in range(options.rounds):
            before = {one: cpu_seconds(one.lab, one.first, one.program) for one in clusters}
            time.sleep(options.seconds)
            for one, routes in clusters.items():
                share = (cpu_seconds(one.lab, one.first, one.program) - before[one]) / options.seconds
                samples.add(f"{routes} routed services (% of a core)", one.name, 100 * share)
        for lab in profiled:
            print_profile(accounted.collect(lab, lab.folder))
        report.add(*table(samples.figures))


if __name__ == "__main__":
    main()
