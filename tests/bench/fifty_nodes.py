"""A cluster of 50 real Engines beside Docker Swarm, and what an uninvolved node costs as the cluster grows.

    python -m tests.bench.fifty_nodes [--sizes N...] [--only CASE] [--release VERSION] [--write]

It needs root and 12 GiB. Run it alone: it takes about 15 minutes on two cores. Each size has a lab with three
managers, and a routed service with one replica for each node. The largest also runs a `dnsrr` service on both
orchestrators, and ends with the leader's machine being killed. The exit status is 1 if a step exceeds its
time limit, or if swarmpy marks a live node down.
"""

import argparse
import asyncio
import http.client
import json
import os
import re
import statistics
import sys
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from swarmpy.features.routes.adapter.proxy import runtime
from swarmpy.features.routes.adapter.proxy.host import DIRECTORY
from swarmpy.lab import engine_client, nodes
from swarmpy.lab import lab as labs
from swarmpy.lab.layout import Lab, Node
from swarmpy.lab.processes import nsenter_command, run
from swarmpy.model.labels import ROUTES_LABEL
from tests import engines
from tests.bench.contenders import (
    ApiCallError,
    Contender,
    DockerSwarm,
    Swarmpy,
    containers,
    process_seconds,
    program_seconds,
    without_live_restore,
)
from tests.bench.results import OURS, Samples, table
from tests.bench_lab import temporary_lab
from tests.report import Report, add_write_option
from tests.upgrade import release

SERVICE, NETWORK = "site", "backend"
ROUTED = f"{OURS}, with a route"
CASES = ("swarm", "dnsrr", "routed")
STEP_TIMEOUT = 300.0
POLL_INTERVAL = 2.0
SETTLE_TIME = 15.0
"""Seconds for status updates and throttled checks to return to their pace."""
WINDOW = 20.0
"""Seconds for which an uninvolved node is measured."""
ARP_LIMIT = Path("/proc/sys/net/ipv4/neigh/default/gc_thresh3")
DOWN = "live nodes marked down"


class Run:
    """One service on one orchestrator, and the nodes that were marked down meanwhile."""

    def __init__(self, one: Contender, name: str, notes: Samples) -> None:
        self.one, self.name, self.notes = one, name, notes
        self.lab = one.lab
        self.asked = one.first
        self.replicas = len(one.lab.members)
        self._down = set[str]()
        self._log_sizes = {path: path.stat().st_size for path in self._manager_logs()}

    def _manager_logs(self) -> list[Path]:
        managers = [node for node in self.lab.members if node.role == "manager"]
        return [nodes.log_path(self.lab, node, self.one.program) for node in managers]

    def down(self) -> set[str]:
        """Return the nodes that polls have found down, and those that the managers have logged."""
        logs = (path.read_bytes()[size:].decode(errors="replace") for path, size in self._log_sizes.items())
        return self._down.union(*(re.findall(r"node down: node=(\S+)", log) for log in logs))

    def wait(self, what: str, is_done: Callable[[], bool]) -> float:
        """Return the seconds until `is_done`. Raises TimeoutError."""
        started = time.monotonic()
        while (elapsed := time.monotonic() - started) < STEP_TIMEOUT:
            with suppress(ApiCallError, OSError, http.client.HTTPException):  # there may be no leader
                self._down |= {key for key, state in self.one.states(self.asked).items() if state == "down"}
                if is_done():
                    return elapsed
            time.sleep(POLL_INTERVAL)
        raise TimeoutError(f"{self.name}: {what} took more than {STEP_TIMEOUT:g} s")

    def service(self) -> dict:
        (service,) = self.one.ask(self.asked, "GET", "/services?status=true")
        return service

    def is_running(self) -> bool:
        return self.service()["ServiceStatus"]["RunningTasks"] == self.replicas

    def create(self, *, routed: bool) -> float:
        """Create the service on an overlay network, and return the seconds until all replicas run."""
        self.one.ask(self.asked, "POST", "/networks/create", {"Name": NETWORK, "Driver": "overlay"})
        _, image = engine_client.request(
            nodes.engine_socket(self.lab, self.asked), "GET", "/images/web:1/json"
        )
        self.one.create(
            SERVICE,
            self.replicas,
            TaskTemplate={
                "ContainerSpec": {"Image": json.loads(image)["RepoDigests"][0]},
                "Networks": [{"Target": NETWORK}],
            },
            UpdateConfig={"Parallelism": 10, "Order": "start-first"},
            EndpointSpec={"Mode": "vip" if routed else "dnsrr"},
            Labels={ROUTES_LABEL: "site.test,port=80,tls=internal"} if routed else {},
        )
        return self.wait("the creation", self.is_running)

    def update(self) -> float:
        """Replace all replicas, and return the seconds until the update is complete."""
        self.one.update(SERVICE, lambda spec: spec["TaskTemplate"].update(ForceUpdate=1))
        return self.wait(
            "the update", lambda: (self.service().get("UpdateStatus") or {}).get("State") == "completed"
        )

    def measure(self, *, routed: bool) -> None:
        """Record the column of the comparison."""
        self.notes.add("create (s)", self.name, self.create(routed=routed))
        before = program_seconds(self.lab, self.one.program)
        self.notes.add("update (s)", self.name, self.update())
        used = program_seconds(self.lab, self.one.program) - before
        self.notes.add("update: CPU of Swarm's Engines or of the daemons (s)", self.name, used)
        time.sleep(SETTLE_TIME)
        spent = costs(self.lab, self.one.program, lambda: None)
        self.notes.add(
            "an idle worker's Engine or daemon (% of a core)", self.name, 100 * spent["cpu"] / WINDOW
        )
        self.notes.add(DOWN, self.name, len(self.down()))

    def kill_leader(self) -> None:
        """Kill the leader's machine, and record the time until its replica runs elsewhere."""
        leader = self.one.leader()
        self.asked = next(node for node in self.lab.members if node.role == "manager" and node != leader)
        labs.kill(self.lab, leader, "node")
        seconds = self.wait("the failover", lambda: leader.name in self._down and self.is_running())
        self.notes.add("leader's machine killed: all replicas run again (s)", self.name, seconds)
        time.sleep(SETTLE_TIME)
        self.notes.add(f"leader's machine killed: {DOWN}", self.name, len(self.down() - {leader.name}))

    def remove(self) -> None:
        self.one.remove(SERVICE)

        def is_removed() -> bool:
            self.one.ask(self.asked, "DELETE", f"/networks/{NETWORK}")
            return True

        self.wait("the removal", is_removed)


def counters(lab: Lab, node: Node, program: str) -> Counter[str]:
    """Return what the node has used so far."""
    init = nodes.require_running(lab, node)
    traffic = Path(f"/proc/{init.pid}/net/dev").read_text().partition("eth0:")[2].split()
    last_pid = run(nsenter_command(init, ["cat", "/proc/sys/kernel/ns_last_pid"]))
    found = Counter(packets=int(traffic[1]) + int(traffic[9]), processes=int(last_pid))
    found["cpu"] = process_seconds(nodes.find_program(lab, node, program).pid)
    for master in Path(f"/proc/{init.pid}/root{DIRECTORY}").glob("run/master.sock"):
        found["reloads"] = runtime.parse_reloads(asyncio.run(runtime.ask(master, "show proc")))[0]
    return found


def costs(lab: Lab, program: str, action: Callable[[], None]) -> dict[str, float]:
    """Return the median of what up to five workers use in WINDOW seconds that begin with `action`."""
    workers = [node for node in lab.members if node.role == "worker"][-5:]
    before = [counters(lab, node, program) for node in workers]
    end = time.monotonic() + WINDOW
    action()
    time.sleep(max(0.0, end - time.monotonic()))
    spent = [counters(lab, node, program) - earlier for node, earlier in zip(workers, before, strict=True)]
    for one in spent:
        one["processes"] -= 1  # the one that read the counter
    return {key: statistics.median(one[key] for one in spent) for key in COSTS}


COSTS = {
    "cpu": "CPU of the daemon (s)",
    "packets": "packets",
    "processes": "processes and threads started",
    "reloads": "proxy reloads",
}


def measure_uninvolved(one: Contender, notes: Samples) -> None:
    """Record a worker's costs when idle, and while a manager's replica is killed and replaced."""

    def kill_replica() -> None:
        running = [each for each in containers(one.lab, one.first, SERVICE) if each["State"] == "running"]
        engine = nodes.engine_socket(one.lab, one.first)
        assert engine_client.request(engine, "POST", f"/containers/{running[0]['Id']}/kill", b"")[0] == 204

    for case, action in (("idle", lambda: None), ("one task is replaced", kill_replica)):
        for key, value in costs(one.lab, one.program, action).items():
            notes.add(f"{case}: {COSTS[key]}", f"{len(one.lab.members)} nodes", value)


def compare(lab: Lab, cases: list[str], notes: Samples, by_size: Samples, version: str | None) -> None:
    """Run the comparison in the largest lab."""
    if "swarm" in cases:
        without_live_restore(lab)
        swarm = DockerSwarm(lab)
        swarm.form()
        theirs = Run(swarm, swarm.name, notes)
        theirs.measure(routed=False)
        theirs.remove()
        swarm.dissolve()
    ours = Swarmpy(lab)
    if version:
        ours.wrapper = release.check_out(lab.folder / "release", version)
    ours.form()
    if "dnsrr" in cases:
        plain = Run(ours, OURS, notes)
        plain.measure(routed=False)
        plain.remove()
    if "routed" in cases:
        routed = Run(ours, ROUTED, notes)
        routed.measure(routed=True)
        measure_uninvolved(ours, by_size)
        routed.kill_leader()


def main() -> int:
    """Run the benchmark and return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.fifty_nodes", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--sizes", type=int, nargs="+", default=[5, 20, 50], help="Nodes (%(default)s)")
    parser.add_argument("--only", action="append", choices=CASES, default=[])
    parser.add_argument("--release", choices=release.since("0.8.0"), help="Run it in the largest lab instead")
    add_write_option(parser)
    options, notes, by_size = parser.parse_args(), Samples(), Samples()
    if options.release and options.write:
        parser.error("the manual has only the figures of this version")
    *smaller, largest = sorted(options.sizes)
    if int(ARP_LIMIT.read_text()) < 2 * largest**2:
        parser.error(f"the lab's nodes share one ARP table: write {2 * largest**2} or more to {ARP_LIMIT}")
    name = f"fifty-{os.getpid()}"
    with Report("tests.bench.fifty_nodes", write=options.write) as report:
        report.add(f"On {engines.use_newest()}, with {largest} nodes and as many replicas:")
        for size in smaller:
            with temporary_lab(name, workers=size - 3) as lab:
                Run(Swarmpy(lab), ROUTED, notes).create(routed=True)
                time.sleep(SETTLE_TIME)
                measure_uninvolved(Swarmpy(lab), by_size)
        with temporary_lab(name, workers=largest - 3, with_cluster=False) as lab:
            compare(lab, options.only or list(CASES), notes, by_size, options.release)
        report.add(*table(notes.figures))
        report.add(f"An uninvolved worker in {WINDOW:g} s, with the routed service:")
        report.add(*table(by_size.figures))
    counts = [
        by.get(who, [0])[0] for what, by in notes.figures.items() if DOWN in what for who in (OURS, ROUTED)
    ]
    return int(any(counts))


if __name__ == "__main__":
    sys.exit(main())
