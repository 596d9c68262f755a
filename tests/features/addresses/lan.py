"""Machines in network namespaces on one bridge, each with the agent's part and a real keepalived."""

import asyncio
import os
import signal
import socket
import socketserver
import subprocess
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace

from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.features.addresses.adapter.vrrp import links
from swarmpy.features.addresses.adapter.vrrp.host import KeepalivedHost
from swarmpy.features.addresses.agent.part import FloatingPart, remove_instances
from swarmpy.model.network import floating as f
from swarmpy.model.network.tables import RouteSettings
from tests.e2e.cluster import wait_until

V4 = "192.0.2.100"
V6 = "2001:db8::100"
ELECTION_SECONDS = 5
"""Longer than a standby needs to take the address."""


class Namespace:
    def __init__(self, stack: ExitStack) -> None:
        command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
        holder = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        holder.stdout.readline()
        self.pid = holder.pid
        self.path = f"/proc/{holder.pid}/ns/net"

    def sh(self, script: str) -> None:
        subprocess.run(["nsenter", f"--net={self.path}", "sh", "-ec", script], check=True)

    def has(self, address: str) -> bool:
        return run_in_netns(self.path, links.is_local, address)


class _Proxy(socketserver.TCPServer):
    """Answers every request with `status` and the machine's name."""

    address_family = socket.AF_INET6
    status = 200
    name = ""

    def finish_request(self, request, _client) -> None:
        request.settimeout(0.5)
        with suppress(OSError):
            request.recv(1024)
            request.sendall(f"HTTP/1.1 {self.status} OK\r\n\r\n{self.name}".encode())


class Machine(Namespace):
    """The test plays its leader, and says whom it reaches."""

    def __init__(self, lan: Lan, number: int) -> None:
        super().__init__(lan.stack)
        self.name = f"n{number}"
        self.mac = f"02:00:00:00:00:{number:02}"
        self.number = number
        self.directory = lan.directory / self.name
        self.directory.mkdir()
        self.host = KeepalivedHost(self.directory / "run")
        self.reports: dict[str, f.MemberReport] = {}
        self.session = SimpleNamespace(is_responsive=True, report_latest=self._on_report)
        self.peers = SimpleNamespace(responsive={"b", "c"})
        routing = RouteSettings(http_port=80, https_port=443)
        self.table = SimpleNamespace(routing=routing, peers=("a", "b", "c"), nodes=(), endpoints=())
        self.network = SimpleNamespace(
            tables={"ingress": self.table}, is_mesh_failing=False, is_unavailable=False
        )
        self._thread: threading.Thread | None = None
        self.create_interface(lan)
        self.proxy = lan.stack.enter_context(run_in_netns(self.path, _Proxy, ("::", 80), None))
        self.proxy.name = self.name
        threading.Thread(target=self.proxy.serve_forever, args=(0.1,)).start()
        lan.stack.callback(self.proxy.shutdown)
        lan.stack.callback(self.power_off)

    def __repr__(self) -> str:
        return self.name

    def create_interface(self, lan: Lan) -> None:
        peer = f"peer name eth0 address {self.mac} netns {self.pid}"
        lan.sh(f"ip link add {self.name} up master br0 type veth {peer}")
        self.sh(
            "ip link set lo up; ip link set eth0 addrgenmode none; ip link set eth0 up;"
            f"ip address add {self.source(V4)}/24 dev eth0; ip address add {self.source(V6)}/64 dev eth0 nodad;"
            f"ip address add 2001:db8::{self.number}/64 dev eth0 nodad; echo 1 >/proc/sys/net/ipv4/ip_forward"
        )

    def source(self, address: str) -> str:
        return f"fe80::{self.number}" if ":" in address else f"192.0.2.{self.number}"

    def report(self, address: str) -> f.MemberReport:
        return self.reports.get(address, f.MemberReport())

    def _on_report(self, _kind: type, report: f.FloatingReport) -> None:
        self.reports = report.addresses

    def start_daemon(self) -> None:
        started = threading.Event()
        self._thread = threading.Thread(
            target=run_in_netns, args=(self.path, asyncio.run, self._run(started))
        )
        self._thread.start()
        assert started.wait(30)

    async def _run(self, started: threading.Event) -> None:
        disk = FileDisk(self.directory)
        agent = SimpleNamespace(disk=disk, session=self.session, peers=self.peers, network=self.network)
        self._part = FloatingPart(agent, self.host)
        self._loop = asyncio.get_running_loop()
        await self._part.restore()
        [run] = self._part.loops().values()
        self._task = asyncio.create_task(run())
        started.set()
        with suppress(asyncio.CancelledError):
            await self._task
        await self._part.stop()
        disk.close()

    def stop_daemon(self) -> None:
        if self._thread is not None:
            self._loop.call_soon_threadsafe(self._task.cancel)
            self._thread.join()
            self._thread = None
            self.reports = {}

    def send(self, assignments: f.FloatingAssignments) -> None:
        if self._thread is None:
            self.start_daemon()
        self._loop.call_soon_threadsafe(self._part.on_message, assignments)

    def assign(self, address: str, group: list[Machine], *, draining=False, **fields) -> None:
        peers = tuple(other.source(address) for other in group if other is not self)
        assignment = f.Assignment(address=address, router_id=7, peers=peers, **fields)
        self.send(f.FloatingAssignments(addresses=(assignment,), draining=draining))

    def hand_over(self) -> None:
        asyncio.run_coroutine_threadsafe(self._part.hand_over(), self._loop).result()

    def survey(self, address: str) -> f.Survey:
        return run_in_netns(self.path, asyncio.run, self.host.open(address).survey())

    def set_contact(self, has_contact: bool) -> None:
        self.session.is_responsive = has_contact
        self.peers.responsive = {"b", "c"} if has_contact else set()

    def pids(self) -> list[int]:
        files = sorted(self.directory.glob("run/*/*.pid"), reverse=True)
        return [int(word) for path in files for word in path.read_text().split()]

    def kill_keepalived(self) -> None:
        """Kill the child first, which would otherwise clean up."""
        for pid in self.pids():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def power_off(self) -> None:
        self.stop_daemon()
        self.kill_keepalived()
        run_in_netns(self.path, asyncio.run, remove_instances(self.host))

    def visit(self, address: str) -> str:
        """Return the name of the machine that answers at the address, or that of the error."""
        try:
            with run_in_netns(self.path, socket.create_connection, (address, 80), 3) as connection:
                connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
                return connection.recv(1024).decode().rpartition("\n")[2]
        except OSError as error:
            return type(error).__name__


class Lan(Namespace):
    """The switch, with three nodes and a visitor."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        super().__init__(stack)
        self.stack = stack
        self.directory = directory
        self.sh("ip link add br0 up type bridge mcast_snooping 0")
        self.nodes = [Machine(self, number) for number in (1, 2, 3)]
        self.visitor = Machine(self, 9)

    def holders(self, address: str) -> list[Machine]:
        return [node for node in self.nodes if node.has(address)]

    def share(self, address: str, group: list[Machine] | None = None) -> Machine:
        """Give the address to the nodes, and return its holder."""
        group = group or self.nodes
        for node in group:
            node.assign(address, group)
        return self.settled(address, group)

    def settled(self, address: str, group: list[Machine] | None = None) -> Machine:
        """Wait until one of the group reports that it holds the address and the others stand by."""
        group = group or self.nodes

        def is_settled() -> bool:
            """Reports lag behind the kernel, so they may still name the former holder."""
            actual = [f.HOLDER if node.has(address) else f.STANDBY for node in group]
            return actual.count(f.HOLDER) == 1 and [node.report(address).state for node in group] == actual

        wait_until(is_settled, 30, "one holds it")
        [holder] = [node for node in group if node.has(address)]
        wait_until(lambda: self.visitor.visit(address) == holder.name, 10, "the visitor reaches the holder")
        return holder

    def successor(self, address: str, former: Machine) -> Machine:
        return self.settled(address, [node for node in self.nodes if node is not former])

    def assert_stays(self, address: str, holder: Machine, seconds: float = ELECTION_SECONDS) -> None:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            assert self.holders(address) == [holder]
            time.sleep(0.2)
        assert self.visitor.visit(address) == holder.name
