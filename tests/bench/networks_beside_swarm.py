"""Overlay networks with IPVS, compared with Docker Swarm on the same Engines.

    python -m tests.bench.networks_beside_swarm [--quick] [--older DIRECTORY]     as root, on a kernel with IPVS
    python -m tests.qemu --bench [--quick] [--release VERSION]                    on any other

Under emulation only ratios and counts are meaningful, not absolute times.
"""

import argparse
import json
import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.lab import engine_client, nodes
from swarmpy.lab import lab as labs
from swarmpy.lab.layout import CLIENT, Lab
from swarmpy.lab.load import LoadGenerator, LoadStats
from swarmpy.lab.processes import timeout_scale, wait_until
from tests.bench.contenders import (
    WAIT_TIMEOUT,
    Contender,
    DockerSwarm,
    Swarmpy,
    containers,
    process_seconds,
    watch_events,
    without_live_restore,
)
from tests.bench.results import Samples, table
from tests.bench.rule_counter import count_rules
from tests.bench_lab import temporary_lab
from tests.report import Report
from tests.upgrade import release

PORT = 8080
CLIENTS = 4
REQUESTS = 300
REPEATS = 3
SERVICES = 20
NETWORK = "bench"
HEARTBEAT_TIMEOUT = 150.0
"""Seconds. Emulated nodes of both sides miss heartbeats, and their tasks would be replaced."""
SERVE = "mkdir -p /w && echo version=$V host=$(hostname) >/w/index.html && exec httpd -f -p 80 -h /w"
"""Serves a static file, so a request costs the server one fork."""


class Client(NamedTuple):
    """Sends requests from a network namespace to HOST:PORT, each on a new connection."""

    namespace: str
    target: str

    @contextmanager
    def sending(self, *, requests: int = 0, rate: float = 0) -> Iterator[LoadStats]:
        """Send that many requests or, without a number, until the block ends."""
        load = LoadGenerator(
            [self.target], timeout=5 * timeout_scale(), rate=rate, max_requests=requests, keep_alive=False
        )
        with ThreadPoolExecutor(CLIENTS) as pool:
            workers = [pool.submit(run_in_netns, self.namespace, load.run_worker) for _ in range(CLIENTS)]
            try:
                yield load.stats
            finally:
                if not requests:
                    load.stopped.set()
        for worker in workers:
            worker.result()

    def send(self, requests: int) -> LoadStats:
        with self.sending(requests=requests) as stats:
            return stats

    def reaches(self, tasks: int) -> bool:
        """Return whether at least that many tasks answer."""
        return len(self.send(2 * tasks - 1).seen.get("host", ())) >= tasks


def _create(one: Contender, name: str, replicas: int, *, published: bool = False) -> None:
    ports = [{"TargetPort": 80, "PublishedPort": PORT, "Protocol": "tcp"}] if published else []
    container = {"Image": "busybox:latest", "Command": ["sh", "-c", SERVE], "StopSignal": "SIGKILL"}
    template = {"ContainerSpec": container, "Networks": [{"Target": NETWORK}]}
    one.create(name, replicas, TaskTemplate=template, EndpointSpec={"Mode": "vip", "Ports": ports})


def _from_outside(lab: Lab) -> Client:
    init = nodes.require_running(lab, lab.node(CLIENT))
    return Client(f"/proc/{init.pid}/ns/net", f"{lab.members[-1].address}:{PORT}")


def _from_task(one: Contender) -> Client:
    """Return a client of the service's VIP in its own container on the last node."""
    node = one.lab.members[-1]
    found = next(each for each in containers(one.lab, node, "web") if each["State"] == "running")
    _, shown = engine_client.request(
        nodes.engine_socket(one.lab, node), "GET", f"/containers/{found['Id']}/json"
    )
    sandbox = json.loads(shown)["NetworkSettings"]["SandboxKey"]
    names = {each["Id"]: each["Name"] for each in one.ask(one.first, "GET", "/networks")}
    vips = one.ask(one.first, "GET", "/services/web")["Endpoint"]["VirtualIPs"]
    [vip] = (each["Addr"].partition("/")[0] for each in vips if names[each["NetworkID"]] == NETWORK)
    return Client(f"/proc/{nodes.require_running(one.lab, node).pid}/root{sandbox}", f"{vip}:80")


def publish(one: Contender, notes: Samples) -> dict[str, Client]:
    """Time a published service's first response, and return its clients once they reach a task on every node."""
    tasks, outside, started = len(one.lab.members), _from_outside(one.lab), time.monotonic()
    _create(one, "web", tasks, published=True)
    wait_until(partial(outside.reaches, 1), WAIT_TIMEOUT, "the service responds")
    what = f"published service of {tasks} tasks: create to first response from another node (s)"
    notes.add(what, one.name, time.monotonic() - started)
    wait_until(partial(outside.reaches, tasks), WAIT_TIMEOUT, "the routing mesh reaches all tasks")
    inside = _from_task(one)
    wait_until(partial(inside.reaches, tasks), WAIT_TIMEOUT, "the VIP reaches all tasks")
    return {"routing mesh": outside, "VIP": inside}


def connection_rates(one: Contender, notes: Samples, clients: dict[str, Client]) -> None:
    """Measure the rates, and tell the cost of the packets' path from that of the daemons."""

    def measure_rates(condition: str) -> None:
        for path in [*clients] * REPEATS:
            started = time.monotonic()
            stats = clients[path].send(REQUESTS)
            rate = stats.sent / (time.monotonic() - started)
            notes.add(f"{path}: new connections/s{condition}", one.name, rate)
            notes.add(f"{path}: failed requests", one.name, stats.failed)

    with _cpu_share(one, notes, "new connections"):
        measure_rates("")
    with _daemons_stopped(one):
        measure_rates(", swarmpy's daemons stopped")
        for path, client in clients.items():
            passed = count_rules(one.lab, partial(client.send, REQUESTS))
            notes.add(f"{path}: rules passed by all packets of a connection", one.name, passed / REQUESTS)


@contextmanager
def _daemons_stopped(one: Contender) -> Iterator[None]:
    stopped = one.lab.members if isinstance(one, Swarmpy) else []
    for node in stopped:
        labs.freeze(one.lab, node, "daemon")
    yield
    for node in stopped:
        labs.thaw(one.lab, node, "daemon")


@contextmanager
def _cpu_share(one: Contender, notes: Samples, case: str) -> Iterator[None]:
    programs = [
        nodes.find_program(one.lab, node, name) for node in one.lab.members for name in nodes.PROGRAMS
    ]
    pids = [program.pid for program in programs if program]
    spent, started = sum(map(process_seconds, pids)), time.monotonic()
    yield
    cores = (sum(map(process_seconds, pids)) - spent) / (time.monotonic() - started)
    notes.add(f"{case}: CPU of dockerd and daemons (% of all cores)", one.name, 100 * cores / os.cpu_count())


def update_under_load(one: Contender, notes: Samples) -> None:
    """Count the requests that fail during a rolling update."""
    tasks = len(one.lab.members)
    with watch_events(one.lab) as watched, _from_outside(one.lab).sending(rate=20) as stats:
        one.update("web", lambda spec: spec["TaskTemplate"]["ContainerSpec"].update(Env=["V=2"]))
        watched.wait(lambda: all(len(watched.times(event, "web")) >= tasks for event in ("start", "die")))
        time.sleep(2.0)  # failures just after the last change count toward the update
    notes.add("rolling update under load: failed requests (%)", one.name, 100 * stats.failed / stats.sent)


def many_services(one: Contender, notes: Samples, replicas: int) -> None:
    """Create services on one network and time until the last task starts."""
    names = [f"many-{number}" for number in range(SERVICES)]
    case = f"{SERVICES} services with {SERVICES * replicas} tasks on one network"
    with watch_events(one.lab) as watched, _cpu_share(one, notes, case):
        started = time.time()
        for name in names:
            _create(one, name, replicas)
        watched.wait(lambda: all(len(watched.times("start", name)) >= replicas for name in names))
    last = max(watched.times("start", name)[replicas - 1] for name in names)
    notes.add(f"{case}: last container (s)", one.name, last - started)


def measure(one: Contender, notes: Samples, *, quick: bool) -> None:
    """Form the cluster and run all cases."""
    one.form()
    one.set_heartbeat_timeout(HEARTBEAT_TIMEOUT)
    print(f"{one.name}: cluster formed")
    one.ask(one.first, "POST", "/networks/create", {"Name": NETWORK, "Driver": "overlay"})
    if not notes.figures:  # an emulator is slow to run a program for the first time
        with watch_events(one.lab) as watched:
            _create(one, "warm-up", 1)
            watched.wait(lambda: bool(watched.times("start", "warm-up")))
        one.remove("warm-up")
    connection_rates(one, notes, publish(one, notes))
    if not quick:
        update_under_load(one, notes)
    one.remove("web")
    many_services(one, notes, 1 if quick else 2)


def clean_up(one: Contender) -> None:
    """Leave the Engines empty for the next contender."""
    names = [service["Spec"]["Name"] for service in one.ask(one.first, "GET", "/services")]
    for name in names:
        one.delete(name)
    for name in names:
        one.remove(name)
    one.dissolve()


def _older_swarmpy(lab: Lab, directory: Path) -> Swarmpy:
    older = Swarmpy(lab)
    older.name = f"swarmpy {directory.name}"
    older.wrapper = release.command_prefix(directory)
    return older


def main() -> None:
    """Run the benchmark."""
    command = "tests.bench.networks_beside_swarm"
    parser = argparse.ArgumentParser(prog=f"python -m {command}", description=__doc__.splitlines()[0])
    parser.add_argument("--quick", action="store_true", help="Two nodes, half the tasks, no rolling update")
    parser.add_argument("--older", type=Path, metavar="DIRECTORY", help="Also measure the swarmpy in it")
    options, notes = parser.parse_args(), Samples()
    workers = 1 if options.quick else 2
    with (
        Report(command, write=False) as report,
        temporary_lab("networks", managers=1, workers=workers, with_cluster=False, balancer="ipvs") as lab,
    ):
        without_live_restore(lab)
        older = [_older_swarmpy(lab, options.older.resolve())] if options.older else []
        for one in (*older, Swarmpy(lab)):
            measure(one, notes, quick=options.quick)
            clean_up(one)
        measure(DockerSwarm(lab), notes, quick=options.quick)  # last, because its rules outlive it
        report.add(*table(notes.figures, DockerSwarm.name))


if __name__ == "__main__":
    main()
