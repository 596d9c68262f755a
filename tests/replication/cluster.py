"""Three whole nodes, each with its own User-mode Linux kernel, disk, Docker Engine and daemon.

They live in a private network namespace with two bridges. Faults affect only the cluster's bridge, so the test
and its clients still reach a node that is cut off. They also share a PID namespace, which ends with the test's
process, however that dies.
"""

import fcntl
import json
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.features.replication.adapter import status
from tests.replication import shell
from tests.uml import machine, netfilter

NAMES = ("n1", "n2", "n3")
MEMORY = "1240M"
DISK_MEGABYTES = 6000
_NETWORKS = {"cluster": "10.77.0", "control": "10.78.0"}


class CommandError(AssertionError):
    """A command in a node failed, or the node did not answer."""


def wait_for[T](what: str, condition: Callable[[], T], seconds: float = 150) -> T:
    """Return the condition's first true result. A node that does not answer counts as false."""
    deadline = time.monotonic() + seconds
    problem = ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except CommandError as error:
            problem = f": {error}"
        time.sleep(1)
    raise AssertionError(f"waited {seconds:.0f} s in vain for {what}{problem}")


def on_each[T](nodes: Iterable[Node], action: Callable[[Node], T]) -> list[T]:
    with ThreadPoolExecutor() as pool:
        return list(pool.map(action, nodes))


class Node:
    """Runs the host's programs and the working tree, without systemd."""

    init = Path(__file__).with_name("init.sh")
    memory = MEMORY

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.name = name
        self.address = f"{_NETWORKS['cluster']}.{name[1:]}"
        self.control = f"{_NETWORKS['control']}.{name[1:]}"
        self.directory = cluster.directory / name
        self.process: subprocess.Popen[bytes] | None = None
        self.is_cut_off = False
        self._cluster = cluster
        (self.directory / "out").mkdir(parents=True)
        self._create_disk(self.directory / "disk")
        with (self.directory / "spare").open("wb") as spare:
            spare.truncate(1 << 30)
        for network in _NETWORKS:
            cluster.ip(f"tuntap add {network}-{name} mode tap")
            cluster.ip(f"link set {network}-{name} master {network} up")

    def __repr__(self) -> str:
        return self.name

    def _create_disk(self, path: Path) -> None:
        machine.image(path, DISK_MEGABYTES)

    def _has_booted(self) -> bool:
        return bool(self.api("/info"))

    def use_release(self, directory: Path) -> None:
        """Make the daemon start from an older swarmpy in `directory`, until `upgrade`."""
        (self.directory / "out/release").symlink_to(directory)

    def upgrade(self) -> None:
        """Stop the older daemon, which init.sh then replaces with this version."""
        self.run("rm /run/out/release; kill $(cat /run/daemon.pid)")

    def boot(self) -> None:
        """Power on, and wait until the node answers."""
        settings = {
            "mem": self.memory,
            "rootfstype": "hostfs",
            "rootflags": "/",
            "init": self.init,
            "con": "null",
            "con0": "null,fd:1",
            "uml_dir": f"{self.directory}/",
            "ubd0": self.directory / "disk",
            "ubd1": self.directory / "spare",
            "eth0": f"tuntap,cluster-{self.name},02:00:00:00:00:0{self.name[1:]}",
            "eth1": f"tuntap,control-{self.name},02:00:00:00:01:0{self.name[1:]}",
            "NAME": self.name,
            "ADDRESS": self.address,
            "CONTROL": self.control,
            "OUT": self.directory / "out",
            "MODULES": netfilter.modules(),
            "PROJECT": machine.ROOT,
            "PYTHON": sys.executable,
        }
        command = [machine.KERNEL, "ro", *(f"{key}={value}" for key, value in settings.items())]
        with (self.directory / "console.log").open("ab") as console:
            self.process = subprocess.Popen(
                [*self._cluster.enter, self._cluster.confine, *command],
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=subprocess.STDOUT,
                start_new_session=True,
                env=self._cluster.environment,
            )
        wait_for(f"{self} to boot", self._has_booted, 300)

    def power_off(self) -> None:
        """Cut the power. What the kernel has not written to its disk is lost."""
        if self.process is not None:
            for kernel in self._kernels():
                os.killpg(kernel, signal.SIGKILL)
            self.process.wait()
            self.process = None
            wait_for(f"{self} to release its disk", self._disk_is_free)

    def _kernels(self) -> list[int]:
        """Return the kernel's process, unless it has died. It is nsenter's child, and leads its own group."""
        if self.process.poll() is not None:
            return []
        parent = self.process.pid
        return list(map(int, Path(f"/proc/{parent}/task/{parent}/children").read_text().split()))

    def _disk_is_free(self) -> bool:
        with (self.directory / "disk").open("r+b") as disk, suppress(BlockingIOError):
            fcntl.lockf(disk, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
        return False

    @contextmanager
    def hung(self) -> Iterator[None]:
        """Stop the kernel, which later goes on where it was. It would panic if its programs were stopped."""
        [kernel] = self._kernels()
        os.kill(kernel, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(kernel, signal.SIGCONT)
            self.process.send_signal(signal.SIGCONT)  # nsenter stops with its child

    @contextmanager
    def cut_off(self) -> Iterator[None]:
        self._cluster.ip(f"link set cluster-{self.name} nomaster")
        self.is_cut_off = True
        try:
            yield
        finally:
            self.is_cut_off = False
            self._cluster.ip(f"link set cluster-{self.name} master cluster")

    @contextmanager
    def powered_off(self) -> Iterator[None]:
        self.power_off()
        try:
            yield
        finally:
            self.boot()

    def run(self, command: str, seconds: float = 120) -> str:
        """Run a shell command, and return its output. Raises CommandError."""
        try:
            with run_in_netns(self._cluster.namespace, socket.socket) as connection:
                connection.settimeout(5)
                connection.connect((self.control, shell.PORT))
                connection.settimeout(seconds)
                connection.sendall(command.encode())
                connection.shutdown(socket.SHUT_WR)
                with connection.makefile("rb") as reply:
                    code, output, errors = json.load(reply)
        except (OSError, ValueError) as error:
            crashed = (process := self.process) is not None and process.poll() is not None
            reason = f"its kernel has crashed, see {self.directory}/console.log" if crashed else error
            raise CommandError(f"{self}: {command}: {reason}") from None
        if code:
            raise CommandError(f"{self}: {command}: exit status {code}\n{output}{errors}")
        return output

    def api(self, path: str):
        curl = "curl -fsSg -m 10 --unix-socket /run/swarmpy/swarmpy.sock"
        return json.loads(self.run(f"{curl} 'http://localhost{path}'"))

    def drive(self, *calls: str) -> str:
        """Call the adapter without the daemon. See drive.py."""
        return self.run(shlex.join([sys.executable, "-m", "tests.replication.drive", *calls]))

    def describe(self) -> str:
        """Return what helps to understand a failure."""
        commands = (
            "cat /proc/drbd",
            "ps -eo pid,stat,wchan:20,args | grep -v ' [SI][<Ns+l]* .*\\[' | cut -c -150",
            "tail -n 15 /run/out/daemon.log",
            "docker ps -a",
            "docker logs --tail 15 $(docker ps -lq)",
            "swarmpy volume ls",
            "swarmpy explain site_db",
        )
        try:
            return self.run("\n".join(f"timeout 15 {one} 2>&1 || true" for one in commands), 60)
        except CommandError as error:
            return str(error)

    def drbd(self) -> status.Status:
        """Return the kernel's own account of the node's only copy."""
        minors = status.parse(self.run("cat /proc/drbd 2>/dev/null || true"))
        return next(iter(minors.values()), status.Status())


class Cluster:
    def __init__(self, directory: Path, holder: int, kind: type[Node]) -> None:
        self.directory = directory
        self.namespace = f"/proc/{holder}/ns/net"
        self.enter = (shutil.which("nsenter"), f"--net={self.namespace}")
        self.confine = f"--pid=/proc/{holder}/ns/pid_for_children"
        self.environment = {
            "PATH": machine.PATH,
            "TMPDIR": "/dev/shm",
            **machine.register_workaround(directory),
        }
        for network, prefix in _NETWORKS.items():
            self.ip(f"link add {network} address 02:00:00:00:{prefix[3:5]}:fe up type bridge")
            self.ip(f"address add {prefix}.254/24 dev {network}")
        self.nodes = [kind(self, name) for name in NAMES]

    @property
    def running(self) -> list[Node]:
        return [node for node in self.nodes if node.process is not None]

    def ip(self, command: str) -> None:
        subprocess.run([*self.enter, "ip", *command.split()], env={"PATH": machine.PATH}, check=True)

    def load(self, image: bytes) -> None:
        """Give an image to each running node."""
        (self.directory / "image.tar").write_bytes(image)
        on_each(
            self.running, lambda node: node.run(f"docker load -i {self.directory}/image.tar && sync", 300)
        )

    def form(self) -> None:
        """Make all nodes managers of one cluster."""
        first, *others = self.nodes
        first.run(f"swarmpy init --advertise-addr {first.address}")
        for node in others:
            self.join(node, first)
        self.wait_ready()

    def join(self, node: Node, manager: Node) -> None:
        token = manager.api("/swarm")["JoinTokens"]["Manager"]
        node.run(f"swarmpy join --token {token} --advertise-addr {node.address} {manager.address}:2377")

    def configure_snapshots(self, manager: Node) -> None:
        """Keep snapshots in a directory of the host, which every node mounts until its next boot."""
        repository = self.directory / "repository"
        repository.mkdir()
        mount = f"mkdir /media/r && mount -t hostfs none /media/r -o {repository}"
        on_each(self.nodes, lambda node: node.run(mount))
        manager.run("echo secret >/run/password")
        manager.run("swarmpy snapshot configure --repo /media/r/r --password-file /run/password", 300)

    def wait_ready(self) -> None:
        def all_ready() -> bool:
            return all(item["Status"]["State"] == "ready" for item in self.nodes[0].api("/nodes"))

        wait_for("all nodes to be ready", all_ready)


@contextmanager
def cluster(directory: Path, kind: type[Node] = Node) -> Iterator[Cluster]:
    """Yield a cluster whose nodes are off. Afterwards only their logs are left in `directory`."""
    netfilter.modules()
    command = ["unshare", "--net", "--pid", "--kill-child", "sh", "-c", "echo; cat; exit"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        made = Cluster(directory, holder.pid, kind)
        try:
            yield made
        except Exception:
            for node in made.running:
                print(f"\n==== {node}\n{node.describe()}")
            raise
        finally:
            for node in made.nodes:
                node.power_off()
                (node.directory / "disk").unlink()
                (node.directory / "spare").unlink()
            (directory / "image.tar").unlink(missing_ok=True)
