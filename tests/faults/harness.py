"""Harness for fault cases: a cluster and its clients, with helpers to inject faults, wait and inspect."""

import json
import random
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

from swarmpy.lab import engine_client, nodes
from swarmpy.lab import lab as labs
from swarmpy.lab.processes import poll_delay
from tests.e2e.cluster import Cluster, wait_until
from tests.faults.recorder import FAILURES, Recorder

STEADY, EVERY, PULSE = "steady", "every", "pulse"
DATABASE = "app_db"
REPLICAS = 5
PORT = 8080
HOST = "steady.test"
WATCHED = (STEADY, EVERY)
KEPT = (*WATCHED, DATABASE)
WAIT_TIMEOUT = 60.0
"""Default timeout for waits, in seconds."""
MAX_DOWNTIME = 9.0
"""Seconds without heartbeats after which a node may be marked down although it answers TCP probes (10 s after
the last heartbeat, at one per second). On an overloaded host a daemon can take this long to start; its
replicas then move, which is then no problem.
"""
MAX_RESTART_DOWNTIME = 30.0
"""Seconds for which a daemon may be down after a graceful shutdown."""
Containers = dict[str, dict[str, str]]
"""Start time and restart count, by node and container ID."""


class Harness:
    """A lab cluster under external load."""

    def __init__(self, cluster: Cluster, recorder: Recorder, rng: random.Random) -> None:
        self.cluster, self.recorder, self.rng = cluster, recorder, rng
        self.lab = cluster.lab
        self.members = cluster.managers + cluster.workers
        self.struck_at = self.felt_at = 0.0
        """When fault injection started, and when it completed."""
        self.struck: list[str] = []
        self.mended_at = 0.0
        """When the repair of the fault, or of its last part, started."""
        self.figures: dict[str, float] = {}
        """The case's measurements, in seconds."""
        self.counts: dict[str, int] = {}
        """Counts of injected faults, by name."""
        self.checked: Counter[str] = Counter()
        """Counts of what the features' clients have checked, by name."""
        self.problems: list[str] = []
        self.away = 0.0
        """The longest downtime of a daemon or Engine, in seconds; see MAX_DOWNTIME."""
        self._gone: dict[str, float] = {}
        self._pulses = 0
        self.before: Containers = {}
        """The containers of `KEPT` after the case's setup."""

    def prepare(self, flags: Sequence[str] = (), command: tuple[str, ...] = ()) -> None:
        """Create the services that must survive every fault. The arguments are for the routed one."""
        served = ("-p", f"{PORT}:80", "--route", f"{HOST},port=80,tls=internal")
        self.cluster.create(STEADY, "--replicas", str(REPLICAS), *served, *flags, command=command)
        self.cluster.create(EVERY, "--mode", "global")
        self.cluster.create(
            PULSE, "--replicas", "0", "--stop-grace-period", "1s", image="registry:5000/sleeper:latest"
        )
        wait_until(self.whole, WAIT_TIMEOUT, "the services run")

    def begin(self) -> None:
        """Reset the measurements for a new case."""
        self.figures, self.counts, self.problems, self.struck = {}, {}, [], []
        self.struck_at = self.felt_at = 0.0
        self.away, self._gone, self.checked = 0.0, {}, Counter()
        self.before = self.containers(KEPT)
        self.repair()

    # -------------------------------------------------- faults

    def strike(self, *names: str) -> None:
        """Record that a fault on `names` starts now."""
        self.struck += names
        self.struck_at = self.felt_at = time.monotonic()

    def repair(self) -> None:
        """Record that the repair starts now."""
        self.mended_at = time.monotonic()

    def count(self, what: str, by: int = 1) -> None:
        self.counts[what] = self.counts.get(what, 0) + by

    def kill(self, names: Sequence[str], what: str) -> None:
        """Inject a fault: kill -9 `what` on the nodes."""
        self.strike(*names)
        self.at_once(lambda name: self.end(name, what), names)
        self.felt_at = time.monotonic()
        self.count(f"{what}s killed", len(names))

    def end(self, name: str, what: str = "daemon") -> None:
        """Kill `what` on a node without recording the start of a fault."""
        self.leaves(name)
        self.cluster.kill(name, what)

    def start(
        self, names: Sequence[str], what: str, *, under: Sequence[str] = (), joins: bool = True
    ) -> None:
        """Start what was killed. If `joins` is set, wait until the nodes are ready."""

        def begin(name: str) -> None:
            labs.start(self.lab, self.lab.node(name), what, wrapper=under)
            if joins:
                wait_until(lambda: self.ready(name), WAIT_TIMEOUT, f"{name} is ready again")
            self.returns(name)

        self.repair()
        self.at_once(begin, names)

    def restart(self, name: str, *, under: Sequence[str] = ()) -> None:
        """Restart a daemon gracefully, like `systemctl restart`, optionally as another version (`under`).

        It announces its shutdown, so it may be down for longer than a killed daemon.
        """
        node, started = self.lab.node(name), time.monotonic()
        nodes.signal_program(self.lab, node, "daemon", signal.SIGTERM)
        wait_until(lambda: nodes.find_program(self.lab, node, "daemon") is None, 20, f"{name}'s daemon ends")
        self.start([name], "daemon", under=under)
        if time.monotonic() - started > MAX_RESTART_DOWNTIME:
            self.away = MAX_RESTART_DOWNTIME

    def restart_daemon(self, name: str) -> None:
        """Kill and start a daemon as part of a case's setup."""
        self.end(name)
        self.start([name], "daemon")

    def leaves(self, name: str) -> None:
        """Record the start of a daemon's or Engine's downtime."""
        self._gone[name] = time.monotonic()

    def returns(self, name: str) -> None:
        """Record the end of the downtime."""
        self.away = max(self.away, time.monotonic() - self._gone.pop(name, time.monotonic()))

    def at_once(self, work: Callable[[str], object], names: Iterable[str]) -> None:
        with ThreadPoolExecutor(max_workers=16) as pool:
            for job in [pool.submit(work, name) for name in names]:
                job.result()

    def nap(self, least: float, most: float) -> None:
        """Sleep for a random time between `least` and `most` seconds."""
        time.sleep(self.rng.uniform(least, most))

    def home(self, name: str) -> Path:
        """Return the node's state directory as seen from the host."""
        return self.lab.node_dir(self.lab.node(name)) / "swarmpy"

    def freeze(self, name: str) -> None:
        self.leaves(name)
        labs.freeze(self.lab, self.lab.node(name), "daemon")

    def thaw(self, name: str) -> None:
        self.repair()
        labs.thaw(self.lab, self.lab.node(name), "daemon")
        if name in self._gone:
            wait_until(lambda: self.ready(name), WAIT_TIMEOUT, f"{name} is ready again")
        self.returns(name)

    def lead(self, name: str) -> None:
        """Make `name` the leader by killing other leaders until it is elected."""
        while (leader := self.leader()) != name:
            self.end(leader)
            wait_until(lambda old=leader: self.leader() != old, WAIT_TIMEOUT, "another manager leads")
            self.start([leader], "daemon")
            wait_until(self.whole, WAIT_TIMEOUT, "the cluster is whole")

    def settle(self, name: str) -> None:
        """Ensure that a replica runs on the node, even if earlier failures have ranked it last."""
        rows = self.rows()

        def has_replica() -> bool:
            return rows[name]["ID"] in {task["NodeID"] for task in self.running(STEADY)}

        if has_replica():
            return
        others = [f"/nodes/{rows[other]['ID']}" for other in self.others(name)]
        try:
            self.at_once(lambda node: self._update(node, Availability="pause"), others)
            self._update(f"/services/{STEADY}", Mode={"Replicated": {"Replicas": REPLICAS + 1}})
            wait_until(has_replica, WAIT_TIMEOUT, f"a replica runs on {name}")
        finally:
            self.at_once(lambda node: self._update(node, Availability="active"), others)
            self._update(f"/services/{STEADY}", Mode={"Replicated": {"Replicas": REPLICAS}})
        wait_until(self.whole, WAIT_TIMEOUT, "the fullest node has stopped a replica")
        self.before = self.containers(KEPT)

    def _update(self, path: str, **fields: object) -> None:
        """Replace fields of a node's or service's spec."""

        def is_accepted() -> bool:
            found = self.get(path)
            url = f"{path}/update?version={found['Version']['Index']}"
            return self.recorder.insist("POST", url, found["Spec"] | fields, "", good=(200,))[0] == 200

        wait_until(is_accepted, WAIT_TIMEOUT, f"{path} is updated")

    # -------------------------------------------------- waiting

    def await_write(self, what: str = "next write", since: float | None = None) -> float:
        """Wait until a write that started after the fault is acknowledged. Record and return the seconds.

        With several faults, the longest wait is recorded.
        """
        begin = self.struck_at if since is None else since
        begun = (
            self.felt_at if since is None else begin
        )  # a write acknowledged during the kill is not a recovery
        wait_until(
            lambda: self.recorder.next_ack(begin, begun) is not None, WAIT_TIMEOUT, "a write is acknowledged"
        )
        took = self.recorder.next_ack(begin, begun)
        assert took is not None
        self.figures[what] = max(took, self.figures.get(what, 0.0))
        return took

    def await_whole(self) -> float:
        """Wait until the cluster is healthy and the last faulted node runs tasks. Return seconds since the
        repair.
        """
        try:
            wait_until(self.whole, WAIT_TIMEOUT, "the cluster is whole again")
        except AssertionError as error:
            raise AssertionError(f"{error} ({self.missing()})") from None
        for name in list(dict.fromkeys(self.struck))[-1:]:
            self.pulse(name)
        wait_until(self.whole, WAIT_TIMEOUT, "the cluster is whole again")
        return time.monotonic() - self.mended_at

    def pulse(self, name: str) -> None:
        """Check that the node's agent works by starting a container on it."""
        self._pulses += 1
        words = [f"PULSE={self._pulses}"]
        spec = self.get(f"/services/{PULSE}")["Spec"]
        spec["Mode"] = {"Replicated": {"Replicas": 1}}
        spec["TaskTemplate"]["Placement"] = {"Constraints": [f"node.hostname=={name}"]}
        spec["TaskTemplate"]["ContainerSpec"]["Env"] = words

        def told() -> bool:
            version = self.get(f"/services/{PULSE}")["Version"]["Index"]
            path = f"/services/{PULSE}/update?version={version}"
            return (
                self.recorder.insist("POST", path, spec, f"pulse-{self._pulses}-{version}", good=(200,))[0]
                == 200
            )

        wait_until(told, WAIT_TIMEOUT, "the pulse is ordered")

        def beats() -> bool:
            return any(task["Spec"]["ContainerSpec"].get("Env") == words for task in self.running(PULSE))

        wait_until(beats, WAIT_TIMEOUT, f"{name} starts a container")

    # -------------------------------------------------- inspection

    def get(self, path: str) -> Any:
        """GET `path` from random managers until one returns 200."""
        answers: list[Any] = []

        def asks() -> bool:
            try:
                status, body = self.recorder.ask(self.recorder.anyone(), "GET", path)
            except FAILURES:
                return False
            if status == 200:
                answers.append(body)
            return status == 200

        wait_until(asks, WAIT_TIMEOUT, f"GET {path} is answered")
        return answers[-1]

    def rows(self) -> dict[str, dict[str, Any]]:
        """Return the nodes by name."""
        return {item["Description"]["Hostname"]: item for item in self.get("/nodes")}

    def ready(self, name: str) -> bool:
        """Return whether the node is ready."""
        return bool(self.rows()[name]["Status"]["State"] == "ready")

    def leader(self) -> str:
        """Wait for a leader and return its name."""
        found: list[str] = []

        def leads() -> bool:
            found[:] = [n for n, one in self.rows().items() if one.get("ManagerStatus", {}).get("Leader")]
            return bool(found)

        wait_until(leads, WAIT_TIMEOUT, "a manager leads")
        return found[0]

    def follower(self) -> str:
        """Return a random manager other than the leader."""
        leader = self.leader()
        return self.rng.choice([name for name in self.cluster.managers if name != leader])

    def worker(self) -> str:
        return self.rng.choice(self.cluster.workers)

    def database_node(self) -> str:
        """Return the database's node, or a worker if there is no database."""
        return next((name for name, found in self.containers([DATABASE]).items() if found), self.worker())

    def others(self, *names: str) -> list[str]:
        """Return all members except `names`."""
        return [name for name in self.members if name not in names]

    def info(self, name: str) -> dict[str, Any]:
        """Return the node's own status, as in `swarmpy info`."""
        return dict(self.recorder.ask(self.socket(name), "GET", "/info", timeout=10)[1]["Swarm"])

    def socket(self, name: str) -> Path:
        return nodes.swarmpy_socket(self.lab, self.lab.node(name))

    def running(self, service: str) -> list[dict[str, Any]]:
        """Return the service's tasks whose desired and observed state is running."""
        asked = quote(json.dumps({"service": [service], "desired-state": ["running"]}))
        return [task for task in self.get(f"/tasks?filters={asked}") if task["Status"]["State"] == "running"]

    def missing(self) -> str:
        """Return the reason the cluster is not healthy, or ""."""
        rows = self.rows()
        for name in self.members:
            row = rows.get(name, {})
            if row.get("Status", {}).get("State") != "ready":
                return f"{name} is not ready"
            if (
                name in self.cluster.managers
                and row.get("ManagerStatus", {}).get("Reachability") != "reachable"
            ):
                return f"{name} is no reachable manager"
        wanted = {STEADY: REPLICAS, EVERY: len(self.members)}
        for item in self.get("/services?status=true"):
            name = item["Spec"]["Name"]
            if wanted.pop(name, None) not in (None, item["ServiceStatus"]["RunningTasks"]):
                return f"{item['ServiceStatus']['RunningTasks']} tasks of {name} run"
        if wanted:
            return f"there is no service {', '.join(wanted)}"
        there = sum(len(found) for found in self.containers().values())
        return "" if there == REPLICAS + len(self.members) else f"{there} containers run"

    def whole(self) -> bool:
        """Return whether all nodes are ready, all managers are reachable and exactly the expected containers
        run.
        """
        return not self.missing()

    def engine(self, node: str, path: str, **filters: str) -> Any:
        """GET `path` from a node's Engine, or return None if there is no such object."""
        query = quote(json.dumps({key: [value] for key, value in filters.items()}))
        engine = nodes.engine_socket(self.lab, self.lab.node(node))
        status, body = engine_client.request(engine, "GET", f"{path}?all=1&filters={query}")
        assert status in (200, 404), f"the Engine of {node} answers {status}: {body!r}"
        return json.loads(body) if status == 200 else None

    def containers(self, services: Sequence[str] = WATCHED) -> Containers:
        """Return the services' running containers, as reported by the Engines."""
        found: Containers = {}
        for name in self.members:
            engine = nodes.engine_socket(self.lab, self.lab.node(name))
            try:
                found[name] = {
                    item: _run_marker(engine, item) for service in services for item in _ids(engine, service)
                }
            except FAILURES:
                found[name] = {}
        return found

    def await_elsewhere(self, dead: str, seconds: float = WAIT_TIMEOUT) -> float:
        """Wait until all replicas run on other nodes, and record the seconds since the fault."""
        key = self.rows()[dead]["ID"]

        def moved() -> bool:
            where = [task["NodeID"] for task in self.running(STEADY)]
            return len(where) == REPLICAS and key not in where

        wait_until(moved, seconds, f"what ran on {dead} runs elsewhere")
        self.figures["replicas elsewhere"] = time.monotonic() - self.struck_at
        return self.figures["replicas elsewhere"]

    def watch(self, seconds: float, sight: Callable[[], object], what: str) -> None:
        """Record a problem unless `sight()` stays true for `seconds`."""
        end = time.monotonic() + seconds
        while (started := time.monotonic()) < end:
            if not sight():
                self.problems.append(f"for a while not: {what}")
                return
            time.sleep(poll_delay(0.2, started))

    # -------------------------------------------------- network

    def cut(self, near: Sequence[str], far: Sequence[str] = (), *, one_way: bool = False) -> None:
        labs.partition(self.lab, near, far, one_way=one_way)

    def heal(self) -> None:
        self.repair()
        labs.heal(self.lab)


@contextmanager
def with_undo(undo: Callable[[], object]) -> Iterator[None]:
    """Call `undo` after the block, even on error. On an interrupt it is skipped, as the lab is destroyed."""
    try:
        yield
    except Exception:
        undo()
        raise
    undo()


def _ids(engine: Path, service: str) -> list[str]:
    asked = quote(json.dumps({"label": [f"com.docker.swarm.service.name={service}"]}))
    status, body = engine_client.request(engine, "GET", f"/containers/json?filters={asked}")
    if status != 200:
        raise OSError(f"the Engine answers {status}")
    return [load["Id"] for load in json.loads(body)]


def _run_marker(engine: Path, container: str) -> str:
    status, body = engine_client.request(engine, "GET", f"/containers/{container}/json")
    if status != 200:
        return "gone"
    found = json.loads(body)
    return f"{found['State']['StartedAt']} {found['RestartCount']}"
