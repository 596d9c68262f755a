"""Comparison of swarmpy and Docker Swarm on the same Engines, in one run.

    python -m tests.bench.beside_swarm [--rounds N] [--only CASE] [--write]      needs root

Creates a lab of 3 managers and 2 workers without a cluster. Each round forms, measures and dissolves a Docker
Swarm and a swarmpy cluster, in alternating order. The baseline starts containers directly on the same
Engines, two in flight on each, which is the limit for this host. Both clusters receive the same Docker API
calls, and container times come from Engine events. A failed case is listed in the report and its cluster is
recreated.
"""

import argparse
import http.client
import json
import os
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from swarmpy.lab import engine_client, nodes
from swarmpy.lab import lab as labs
from swarmpy.lab.errors import LabError
from swarmpy.lab.layout import BALANCERS, Lab, Node
from swarmpy.lab.processes import wait_until
from tests import engines
from tests.bench.contenders import (
    WAIT_TIMEOUT,
    ApiCallError,
    Contender,
    DockerSwarm,
    EventLog,
    Swarmpy,
    containers,
    image_of,
    process_seconds,
    watch_events,
    without_live_restore,
)
from tests.bench.results import Samples, table
from tests.bench_lab import temporary_lab
from tests.report import Report, add_write_option

BASELINE = "Engines alone"
RECOVERY_LABEL = "recovery time (s)"
WORKER_LOST_LABEL = "worker machine killed"
HEARTBEAT_TIMEOUT = 4.5
"""swarmpy's default heartbeat timeout, in seconds."""
HEARTBEAT_NOTE = (
    "By default, a worker is marked down after 15 s without a heartbeat in Docker Swarm and after "
    f"{HEARTBEAT_TIMEOUT:g} s in swarmpy, which explains most of the difference. With equal timeouts, Docker Swarm still "
    "waits for the restart delay (5 s), which swarmpy applies only to tasks that failed on their own."
)
WRITE_TIMEOUT = 0.5
"""Timeout in seconds for a write after the leader is killed. A write stuck on the dead leader is retried."""
IN_FLIGHT = 2
DAEMON_ARGS = {b"daemon", b"swarmpy.standin"}
"""Command-line arguments that identify swarmpy's processes on a node."""


def create(one: Contender, notes: Samples, replicas: int) -> None:
    """Create a service and record when its first, median and last containers start."""
    name = f"create-{replicas}"
    with watch_events(one.lab) as watched:
        spent, started_at = _cpu_seconds(one.lab), time.time()
        one.create(name, replicas)
        started = [at - started_at for at in _await(watched, "start", name, replicas)]
        _record_starts(notes, one.name, started, _cpu_percent(one.lab, spent, started_at))
    one.remove(name)


def _await(watched: EventLog, event: str, service: str, count: int) -> list[float]:
    """Wait for `count` container events of `service` and return their times."""
    watched.wait(lambda: len(watched.times(event, service)) >= count)
    return watched.times(event, service)[:count]


def _cpu_seconds(lab: Lab) -> float:
    """Return the total CPU seconds used by all Engines and daemons."""
    return sum(node_cost(lab, node)[0] for node in lab.members)


def _cpu_percent(lab: Lab, spent: float, since: float) -> float:
    """Return their CPU usage since `since`, in percent of all cores. Unlike seconds, it is independent of
    host speed.
    """
    return 100 * (_cpu_seconds(lab) - spent) / ((time.time() - since) * len(os.sched_getaffinity(0)))


def _record_starts(notes: Samples, who: str, started: list[float], share: float) -> None:
    count = len(started)
    notes.add(f"create {count}: first container (s)", who, started[0])
    notes.add(f"create {count}: median container (s)", who, statistics.median(started))
    notes.add(f"create {count}: last container (s)", who, started[-1])
    notes.add(f"create {count}: CPU of Engines and daemons (% of all cores)", who, share)


def plain_starts(lab: Lab, notes: Samples, count: int) -> None:
    """Baseline: start `count` containers directly on the Engines."""
    with watch_events(lab) as watched:
        spent, started_at = _cpu_seconds(lab), time.time()
        with plain(lab, count):
            started = [at - started_at for at in _await(watched, "start", "plain", count)]
            _record_starts(notes, BASELINE, started, _cpu_percent(lab, spent, started_at))


def plain_scale(lab: Lab, notes: Samples) -> None:
    """Baseline: start and remove 90 containers while 10 others are running."""
    with plain(lab, 10), watch_events(lab) as watched:
        started_at = time.time()
        with plain(lab, 90):
            started = _await(watched, "start", "plain", 90)
            _record_scale_up(notes, BASELINE, [at - started_at for at in started])
            started_at = time.time()
        _record_scale_down(notes, BASELINE, watched, "plain", started_at)


def _record_scale_down(notes: Samples, who: str, watched: EventLog, service: str, started: float) -> None:
    for what, event in (("stopped", "die"), ("removed", "destroy")):
        notes.add(f"scale 100 to 10: all {what} (s)", who, _await(watched, event, service, 90)[-1] - started)


def _record_scale_up(notes: Samples, who: str, started: list[float]) -> None:
    notes.add("scale 10 to 100: first container (s)", who, started[0])
    notes.add("scale 10 to 100: last container (s)", who, started[-1])


@contextmanager
def plain(lab: Lab, count: int, *, without: str = "") -> Iterator[None]:
    """Run `count` standalone containers during the block, then stop and remove them concurrently."""
    image, label = image_of(lab), {"com.docker.swarm.service.name": "plain"}

    def start(node: Node) -> tuple[Path, str]:
        engine = nodes.engine_socket(lab, node)
        body = json.dumps({"Image": image, "Labels": label, "StopSignal": "SIGKILL"}).encode()
        headers = {"Content-Type": "application/json"}
        status, said = engine_client.request(engine, "POST", "/containers/create", body, headers=headers)
        assert status == 201, said
        container = f"/containers/{json.loads(said)['Id']}"
        status, said = engine_client.request(engine, "POST", f"{container}/start", b"")
        assert status == 204, said
        return engine, container

    def end(engine: Path, container: str) -> None:
        engine_client.request(engine, "POST", f"{container}/stop", b"", timeout=WAIT_TIMEOUT)
        engine_client.request(engine, "DELETE", f"{container}?force=1", timeout=WAIT_TIMEOUT)

    with ExitStack() as stack:
        pools = [(node, ThreadPoolExecutor(IN_FLIGHT)) for node in lab.members if node.name != without]
        for _, pool in pools:  # on interrupt, cancel the jobs that have not started
            stack.callback(pool.shutdown, cancel_futures=True)
        jobs = [pool.submit(start, node) for _ in range(count // len(pools)) for node, pool in pools]
        made = [job.result() for job in jobs]
    yield
    with ThreadPoolExecutor(len(made)) as pool:
        for ending in [pool.submit(end, *item) for item in made]:
            ending.result()


def rolling(one: Contender, notes: Samples) -> None:
    """Time a rolling update of 20 tasks, two at a time, with no delay."""
    one.create("rolling", 20)
    _await_running(one, "rolling", 20)
    with watch_events(one.lab) as watched:
        started = time.time()
        one.update("rolling", _force_update)
        last = _await(watched, "start", "rolling", 20)[-1]
    notes.add("rolling update of 20, two at a time: last container (s)", one.name, last - started)
    one.remove("rolling")


def _force_update(spec: dict) -> None:  # type: ignore[type-arg]
    spec["TaskTemplate"]["ForceUpdate"] = spec["TaskTemplate"].get("ForceUpdate", 0) + 1


def _await_running(one: Contender, name: str, replicas: int) -> None:
    def run() -> bool:
        found = [each for node in one.lab.members for each in containers(one.lab, node, name)]
        return sum(each["State"] == "running" for each in found) == replicas

    wait_until(run, WAIT_TIMEOUT, f"{replicas} replicas of {name} are running")


def scale(one: Contender, notes: Samples) -> None:
    """Time scaling from 10 to 100 replicas and back."""
    one.create("scaled", 10)
    _await_running(one, "scaled", 10)
    with watch_events(one.lab) as watched:
        started_at = time.time()
        one.update("scaled", lambda spec: spec["Mode"]["Replicated"].update(Replicas=100))
        started = _await(watched, "start", "scaled", 90)
    _record_scale_up(notes, one.name, [at - started_at for at in started])
    with watch_events(one.lab) as watched:
        started_at = time.time()
        one.update("scaled", lambda spec: spec["Mode"]["Replicated"].update(Replicas=10))
        _record_scale_down(notes, one.name, watched, "scaled", started_at)
    one.remove("scaled")


def failover(one: Contender, notes: Samples, what: str, killed: str) -> None:
    """Kill the leader's process or host ("node") and time until another manager accepts a write."""
    leader = one.leader()
    other = next(node for node in one.lab.members if node.role == "manager" and node != leader)

    def written() -> bool:
        try:
            one.create(f"after-{time.time_ns()}", 0, asked=other, timeout=WRITE_TIMEOUT)
        except ApiCallError, OSError, http.client.HTTPException:
            return False
        return True

    started = time.monotonic()
    labs.kill(one.lab, leader, killed)
    wait_until(written, WAIT_TIMEOUT, "a write succeeds")
    notes.add(f"{what}: {RECOVERY_LABEL}", one.name, time.monotonic() - started)
    _restart(one, leader)
    _await_ready(one)
    for service in one.ask(other, "GET", "/services"):
        one.ask(other, "DELETE", f"/services/{service['ID']}")


def _restart(one: Contender, node: Node) -> None:
    """Restart whichever parts of `node` were killed."""
    if nodes.init_process(one.lab, node) is None:
        labs.start(one.lab, node, "node")
    if (
        nodes.find_program(one.lab, node, one.program) is None
    ):  # in this lab, starting a node starts only its Engine
        one.revive(node)


def _await_ready(one: Contender) -> None:
    """Wait until every manager reports all nodes as ready."""

    def whole() -> bool:
        managers = [each for each in one.lab.members if each.role == "manager"]
        try:
            return all(set(one.states(each).values()) == {"ready"} for each in managers)
        except ApiCallError:
            return False  # a restarted manager does not know the leader yet

    wait_until(whole, WAIT_TIMEOUT, "all nodes are ready again")


def node_loss(one: Contender, notes: Samples, what: str = WORKER_LOST_LABEL) -> None:
    """Kill a worker's host and time until its tasks run elsewhere."""
    victim = one.lab.members[-1]
    rest = [node for node in one.lab.members if node != victim]
    one.create("moved", 10)
    _await_running(one, "moved", 10)
    lost = len(containers(one.lab, victim, "moved"))
    with watch_events(one.lab, rest) as watched:
        started = time.time()
        labs.kill(one.lab, victim, "node")
        last = _await(watched, "start", "moved", lost)[-1]
    notes.add(f"{what}: {RECOVERY_LABEL}", one.name, last - started)
    _restart(one, victim)
    _await_ready(one)
    one.remove("moved")


def node_loss_equal_timeout(one: Contender, notes: Samples) -> None:
    """Measure node loss with the same heartbeat timeout for both orchestrators."""
    with one.losing_after(HEARTBEAT_TIMEOUT):
        node_loss(one, notes, f"{WORKER_LOST_LABEL}, {HEARTBEAT_TIMEOUT:g} s heartbeat timeout")


def node_cost(lab: Lab, node: Node) -> tuple[float, float]:
    """Return (CPU seconds, resident MiB) of the node's Engine, containerd, daemon and proxy."""
    init = nodes.require_running(lab, node)
    space, spent, held = os.readlink(f"/proc/{init.pid}/ns/pid"), 0.0, 0.0
    for entry in Path("/proc").iterdir():
        try:
            if not entry.name.isdigit() or os.readlink(entry / "ns/pid") != space:
                continue
            command = (entry / "cmdline").read_bytes().split(b"\0")
            if not command[0].endswith((b"dockerd", b"containerd", b"haproxy")) and DAEMON_ARGS.isdisjoint(
                command
            ):
                continue
            fields = (entry / "stat").read_text().rpartition(")")[2].split()
            spent += process_seconds(int(entry.name))
            held += int(fields[21]) * os.sysconf("SC_PAGE_SIZE") / 2**20
        except OSError:
            continue  # the process exited or is not accessible
    return spent, held


CHARTS = (
    ("starts", "Time until a service's containers are running",
     ("first container (s)", "median container (s)", "last container (s)")),
    ("healing", "Recovery time after a leader or worker is killed", (RECOVERY_LABEL,)),
)  # fmt: skip
CASES: dict[str, Callable[[Contender, Samples], None]] = {
    "create-100": lambda item, notes: create(item, notes, 100),
    "create-200": lambda item, notes: create(item, notes, 200),
    "scale": scale,
    "rolling": rolling,
    "failover": lambda item, notes: failover(item, notes, "leader process killed", item.program),
    "leader-loss": lambda item, notes: failover(item, notes, "leader machine killed", "node"),
    "node-loss": node_loss,
    "equal-silence": node_loss_equal_timeout,
}
BASELINES: dict[str, Callable[[Lab, Samples], None]] = {
    "create-100": lambda lab, notes: plain_starts(lab, notes, 100),
    "create-200": lambda lab, notes: plain_starts(lab, notes, 200),
    "scale": plain_scale,
}


def measure(lab: Lab, notes: Samples, rounds: int, cases: list[str]) -> list[str]:
    """Run `cases` for `rounds` rounds and return the failures."""
    contenders: list[Contender] = [DockerSwarm(lab), Swarmpy(lab)]
    failed = []
    for number in range(rounds):
        first, second = contenders if number % 2 == 0 else contenders[::-1]
        failed += _round(first, notes, number + 1, cases)
        for case in cases:  # baselines run between the two, close to both, because host speed varies
            if case in BASELINES:
                BASELINES[case](lab, notes)
        failed += _round(second, notes, number + 1, cases)
    return failed


def _round(one: Contender, notes: Samples, number: int, cases: list[str]) -> list[str]:
    print(f"round {number}: {one.name}", flush=True)
    failed = []
    one.form()
    for case in cases:
        try:
            CASES[case](one, notes)
        except (ApiCallError, LabError, OSError, http.client.HTTPException) as error:
            failed.append(f"{case} of {one.name} in round {number}: {error}")
            print(f"FAILED: {failed[-1]}", flush=True)
            for node in one.lab.members:  # the case may have failed between a kill and the restart
                _restart(one, node)
            one.dissolve()
            one.form()
    one.dissolve()
    return failed


def main() -> int:
    """Run the benchmark and return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.beside_swarm", description=(__doc__ or "").splitlines()[0]
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", action="append", choices=sorted(CASES), default=[])
    parser.add_argument("--managers", type=int, default=3)
    parser.add_argument("--balancer", choices=BALANCERS, default="auto")
    parser.add_argument("--installed-engine", action="store_true", help="Instead of the newest available one")
    add_write_option(parser)
    options = parser.parse_args()
    notes, name = Samples(), f"beside-{os.getpid()}"
    with Report("tests.bench.beside_swarm", write=options.write) as report:
        if not options.installed_engine:
            report.add(f"On {engines.use_newest()}.")
        with temporary_lab(
            name, managers=options.managers, with_cluster=False, balancer=options.balancer
        ) as lab:
            without_live_restore(lab)
            failed = measure(lab, notes, options.rounds, options.only or list(CASES))
        for chart, title, panels in CHARTS:
            report.chart(chart, title, notes.figures, *panels)
        report.add(*table(notes.figures, DockerSwarm.name))
        if any(what.startswith(WORKER_LOST_LABEL) for what in notes.figures):
            report.add(HEARTBEAT_NOTE)
        report.add(*(f"- Failed: {item}" for item in failed))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
