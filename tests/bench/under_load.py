"""Failed requests to published ports during repeated cluster changes.

    python -m tests.bench.under_load [--requests N] [--only CASE] [--write]      needs root and nginx

Uses a lab of 3 managers and 2 workers with four nginx tasks. An external client sends requests round-robin to
several nodes, with no rate limit, on new or keep-alive connections.
"""

import argparse
from collections.abc import Callable

from tests.bench.cluster import fresh_cluster
from tests.bench.nginx import NGINX_1, NGINX_2, STOP_SIGNAL, install_images, program
from tests.bench.results import Samples, table
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.traffic import traffic, wait_for_response
from tests.report import Report, add_write_option

PORT = 8080


def load_case(
    name: str, act: Callable[[Cluster], None], nodes: tuple[str, ...], *, keep: bool = False
) -> Callable[[Cluster, Samples, int], None]:
    """Return a case that repeats `act` under load until enough requests have been sent."""

    def run(cluster: Cluster, notes: Samples, requests: int) -> None:
        words = ["-p", f"{PORT}:80", "--replicas", "4", "--update-parallelism", "2"]
        words += ["--stop-signal", STOP_SIGNAL]
        cluster.docker("service", "create", "-d", "--name", "web", *words, NGINX_1)
        cluster.wait_running("web", 4)
        targets = [f"{cluster.lab.node(node).address}:{PORT}" for node in nodes]
        for target in targets:
            wait_for_response(cluster, "c1", target)
        sent = failed = reopened = times = 0
        seconds = 0.0
        while sent < requests:
            with traffic(cluster, *targets, rate=0, keep_alive=keep) as load:
                act(cluster)
            told = load.result
            sent, failed, seconds = sent + told["sent"], failed + told["failed"], seconds + told["seconds"]
            reopened, times = reopened + told["reopened"], times + 1
            if told["failed"]:
                print("   ", told["failures"], flush=True)
        notes.add(name, "requests sent", sent)
        notes.add(name, "requests failed", failed)
        notes.add(name, "repetitions", times)
        if keep:
            notes.add(name, "reconnects", reopened)
        notes.add(name, "requests/s", sent / seconds)

    return run


def _update(order: str) -> Callable[[Cluster], None]:
    def act(cluster: Cluster) -> None:
        now = cluster.tasks("web")[0]["Image"].partition("@")[0]
        image = NGINX_2 if now == NGINX_1 else NGINX_1
        cluster.docker("service", "update", "-d", "--update-order", order, "--image", image, "web")

        def done() -> bool:
            running = cluster.tasks("web")
            return len(running) == 4 and all(task["Image"].startswith(image) for task in running)

        wait_until(done, 120, "all tasks run the new image")

    return act


def _scale(cluster: Cluster) -> None:
    for count in (8, 2, 4):
        cluster.swarmpy("service", "scale", "-d", f"web={count}")
        cluster.wait_running("web", count, seconds=60)


def _drain(cluster: Cluster) -> None:
    full = cluster.tasks("web")[0]["Node"]  # a previously drained node has no tasks, so pick one that does
    cluster.swarmpy("node", "update", "--availability", "drain", full)
    wait_until(lambda: full not in {task["Node"] for task in cluster.wait_running("web", 4)}, 60, "drained")
    cluster.swarmpy("node", "update", "--availability", "active", full)


def _daemons(cluster: Cluster) -> None:
    for node in ("w1", cluster.leader()):
        cluster.kill(node, "daemon")
        cluster.start(node, "daemon")
    wait_until(
        lambda: all(row["Status"] == "Ready" for row in cluster.nodes("m2").values()),
        60,
        "all nodes are Ready",
    )


TARGET_NODES = ("m1", "w1", "w2")
CASES: dict[str, tuple[Callable[[Cluster], None], tuple[str, ...]]] = {
    "update stop-first": (_update("stop-first"), TARGET_NODES),
    "update start-first": (_update("start-first"), TARGET_NODES),
    "scale": (_scale, TARGET_NODES),
    "drain": (_drain, TARGET_NODES),
    "daemons killed": (_daemons, TARGET_NODES),
}
LOADS = {name: load_case(name, *case) for name, case in CASES.items()} | {
    f"{name}, kept connections": load_case(f"{name}, kept connections", *case, keep=True)
    for name, case in CASES.items()
}


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m tests.bench.under_load")
    parser.add_argument("--requests", type=int, default=20_000, help="Requests per case (%(default)s)")
    parser.add_argument("--only", choices=[*LOADS], action="append", help="Measure only this case")
    add_write_option(parser)
    options = parser.parse_args()
    program()
    notes = Samples()
    with Report("tests.bench.under_load", write=options.write) as report:
        with fresh_cluster(Samples()) as cluster:
            install_images(cluster)
            for name in options.only or LOADS:
                LOADS[name](cluster, notes, options.requests)
                cluster.reset()
        report.add(*table(notes.figures))


if __name__ == "__main__":
    main()
