"""A manager and two workers, each a process of node.py, in a network namespace that leads nowhere."""

import ctypes
import os
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from swarmpy.client.api import Client
from swarmpy.client.errors import CommandError
from swarmpy.lab.processes import wait_until
from swarmpy.model import codec
from swarmpy.model.objects import AnyObject
from swarmpy.state import serialization
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

ADDRESSES = {"m1": "192.168.77.1", "w1": "192.168.77.2", "w2": "192.168.77.3"}
API_PORT = 2376
TIMEOUT = 300
PUT_BATCH = 200
CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
SWARMPY = (sys.executable, "-m", "swarmpy")


def isolate() -> None:
    """Cut this thread and its future children off from the host's network and from its sockets in /run."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "cannot create namespaces: run this as root")
    commands = ["mount --make-rprivate /", "mount -t tmpfs tmpfs /run", "ip link set lo up"]
    for command in (*commands, *(f"ip address add {one}/32 dev lo" for one in ADDRESSES.values())):
        subprocess.run(command.split(), check=True)


class Cluster:
    """The first of the processes is its manager. Its commands run in `folder`."""

    def __init__(self, folder: Path, processes: dict[str, subprocess.Popen[str]]) -> None:
        self.folder, self._processes = folder, processes
        self._manager, *self._workers = processes
        self.client = Client(self.socket(self._manager), timeout=TIMEOUT)
        hosts = dict.fromkeys(("SWARMPY_HOST", "DOCKER_HOST"), self.client.host)
        homes = dict.fromkeys(("HOME", "XDG_CONFIG_HOME", "DOCKER_CONFIG"), str(folder))
        self.environment = os.environ | hosts | homes | {"PYTHONPATH": str(Path(__file__).parents[3])}

    def socket(self, node: str) -> str:
        return f"unix://{self.folder / node / 'api.sock'}"

    def state_dir(self, node: str) -> Path:
        return self.folder / node / "state"

    def swarmpy(self, *words: str) -> str:
        done = subprocess.run(
            [*SWARMPY, *words],
            env=self.environment,
            cwd=self.folder,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def start(self, seconds_behind: int) -> None:
        """Start the daemons, and form the cluster if it is new."""
        is_new = not (self.state_dir(self._manager) / "node.json").exists()
        for name, process in self._processes.items():
            print(seconds_behind, file=process.stdin, flush=True)
            wait_until(lambda name=name: self._answers(name), TIMEOUT, f"{name} answers")
        if is_new:
            self._form()
        self.settle()

    def _answers(self, node: str) -> bool:
        with suppress(CommandError):
            return Client(self.socket(node)).get("/swarmpy/v1/status")["node"]["state"] in (
                "active",
                "inactive",
            )
        return False

    def _form(self) -> None:
        def addresses(node: str) -> tuple[str, ...]:
            return "--listen-addr", ADDRESSES[node], "--advertise-addr", ADDRESSES[node]

        self.swarmpy("init", *addresses(self._manager), "--dispatcher-heartbeat", "60s")
        token = self.swarmpy("join-token", "-q", "worker")
        for node in self._workers:
            self.swarmpy(
                "-H", self.socket(node), "join", *addresses(node), "--token", token, ADDRESSES[self._manager]
            )

    def stop(self) -> None:
        """Stop the daemons. Their tasks keep running."""
        for process in reversed(self._processes.values()):
            process.terminate()
            assert process.stdout.readline(), f"a node has died: see the logs in {self.folder}"

    def settle(self, ignored: str = "") -> None:
        """Wait until no release or snapshot is in progress."""
        deadline = time.monotonic() + TIMEOUT
        while work := [one for one in self.client.get("/swarmpy/v1/bench/work") if one != ignored]:
            assert time.monotonic() < deadline, f"still in progress: {work[:5]}"
            time.sleep(0.1)

    def state(self) -> ClusterState:
        with self.client._request("GET", "/swarmpy/v1/bench/state") as response:
            return serialization.load(response.read())

    def put(self, objects: Sequence[AnyObject]) -> None:
        """Store objects without admission."""
        for start in range(0, len(objects), PUT_BATCH):
            body = codec.encode([Put(one) for one in objects[start : start + PUT_BATCH]])
            with self.client._request("POST", "/swarmpy/v1/bench/put", body=body) as response:
                assert response.status == 200, response.read()


@contextmanager
def fake_cluster(folder: Path, names: Iterable[str] = ADDRESSES) -> Iterator[Cluster]:
    """Yield a cluster whose daemons have yet to be started."""
    with ExitStack() as stack:
        processes = {}
        for name in names:
            (folder / name / "state").mkdir(parents=True)
            log = stack.enter_context((folder / name / "log").open("w"))
            command = [sys.executable, "-m", "tests.bench.interfaces.node", folder / name, ADDRESSES[name]]
            pipe = subprocess.PIPE
            process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, text=True)
            processes[name] = stack.enter_context(process)
            stack.callback(process.kill)
        yield Cluster(folder, processes)
