"""Namespaces, bridges, servers and clients for the network contract tests.

Everything is created with `ip` and removed by `close`. Names include the PID. Bridges have their own
namespace, isolated from the host's links and rules. Servers are sockets opened inside a namespace and served
by one thread of this process.
"""

import itertools
import json
import os
import selectors
import socket
import struct
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import google_crc32c

from swarmpy.adapters.linux.netns import run_in_netns

_numbers = itertools.count(1)


def ip(command: str) -> str:
    done = subprocess.run(["ip", *command.split()], capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"ip {command}: {done.stderr}"
    return done.stdout


def ip_batch(namespace: str, *commands: str) -> None:
    """Run commands of `ip` in a named namespace, with one process."""
    words = ["ip", "-n", namespace, "-batch", "-"]
    done = subprocess.run(words, input="\n".join(commands), capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"ip {commands}: {done.stderr}"


class Lab:
    """A set of namespaces connected by bridges."""

    def __init__(self) -> None:
        self.prefix = f"sw{os.getpid()}x{next(_numbers)}"
        self.spaces: list[str] = []
        self.hub = self.space("hub")
        self.server = Server()

    def space(self, name: str) -> str:
        full = f"{self.prefix}{name}"
        ip(f"netns add {full}")
        self.spaces.append(full)
        ip(f"-n {full} link set lo up")
        return f"/run/netns/{full}"

    def bridge(self, name: str) -> None:
        ip(f"-n {self.name(self.hub)} link add {name} up type bridge")
        run_in_netns(self.hub, _write, "/proc/sys/net/bridge/bridge-nf-call-iptables", "0")
        run_in_netns(self.hub, _write, "/proc/sys/net/bridge/bridge-nf-call-ip6tables", "0")

    def plug(self, space: str, link: str, bridge: str, *addresses: str, mac: str = "") -> None:
        """Connect the namespace to the bridge with a veth pair."""
        port, hub, own = f"p{next(_numbers)}", self.name(self.hub), self.name(space)
        ip(f"-n {hub} link add {port} master {bridge} up type veth peer name {link} netns {own}")
        commands = [f"link set {link} address {mac}"] if mac else []
        for address in addresses:
            options = "nodad" if ":" in address else ""
            commands.append(f"address add {address} dev {link} {options}")
        if any(":" in address for address in addresses):  # forwarding would wait for the link-local address
            run_in_netns(space, _write, f"/proc/sys/net/ipv6/conf/{link}/accept_dad", "0")
        ip_batch(own, *commands, f"link set {link} up")

    @staticmethod
    def name(space: str) -> str:
        return space.rpartition("/")[2]

    def close(self) -> None:
        self.server.close()
        commands = "\n".join(f"netns del {space}" for space in reversed(self.spaces))
        subprocess.run(
            ["ip", "-force", "-batch", "-"], input=commands.encode(), capture_output=True, check=False
        )


def _write(path: str, value: str) -> None:
    with suppress(FileNotFoundError), open(path, "w") as file:
        file.write(value)


class Server:
    """Serves all backends on one thread.

    It replies to each connection and message with the backend's name and the client's address.
    """

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._wake, other = socket.socketpair()
        self._selector.register(other, selectors.EVENT_READ, None)
        self._lock = threading.Lock()
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()
        self._sockets = [self._wake, other]

    def listen(self, space: str, name: str, port: int, *, family: int = socket.AF_INET) -> None:
        """Listen on `port` for TCP and UDP, on all of the namespace's addresses."""

        def make(kind: int) -> socket.socket:
            made = socket.socket(family, kind)
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            made.bind(("", port))
            return made

        stream, datagram = (
            run_in_netns(space, make, socket.SOCK_STREAM),
            run_in_netns(space, make, socket.SOCK_DGRAM),
        )
        stream.listen(1024)
        self._add(stream, lambda: self._accept(stream, name))
        self._add(datagram, lambda: self._datagram(datagram, name))

    def _add(self, one: socket.socket, ready: Callable[[], None]) -> None:
        self._sockets.append(one)
        with self._lock:
            self._selector.register(one, selectors.EVENT_READ, ready)
        self._wake.send(b"x")

    def _accept(self, stream: socket.socket, name: str) -> None:
        connection, peer = stream.accept()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.send(f"{name} {peer[0]}\n".encode())
        with self._lock:
            self._selector.register(connection, selectors.EVENT_READ, lambda: self._answer(connection, name))

    def _answer(self, connection: socket.socket, name: str) -> None:
        data = b""
        with suppress(OSError):
            data = connection.recv(4096)
        if data:
            connection.send(f"{name}\n".encode())
            return
        with self._lock:
            self._selector.unregister(connection)
        connection.close()

    @staticmethod
    def _datagram(datagram: socket.socket, name: str) -> None:
        with suppress(OSError):
            _, peer = datagram.recvfrom(4096)
            datagram.sendto(f"{name} {peer[0]}\n".encode(), peer)

    def _serve(self) -> None:
        while True:
            for key, _ in self._selector.select():
                if key.data is None:
                    if not key.fileobj.recv(64):
                        return
                else:
                    key.data()

    def close(self) -> None:
        self._wake.close()
        self._thread.join(10)
        for key in list(self._selector.get_map().values()):
            key.fileobj.close()
        self._selector.close()
        for item in self._sockets:
            item.close()


def dial(address: str, port: int, *, source: tuple[str, int] | None = None,
         timeout: float = 5) -> tuple[socket.socket, str, str]:  # fmt: skip
    """Connect over TCP from the thread's namespace. Return (socket, backend, client address as seen)."""
    made = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM)
    try:
        made.settimeout(timeout)
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if source:
            made.bind(source)
        made.connect((address, port))
        who, seen = made.recv(100).decode().split()
    except BaseException:
        made.close()
        raise
    return made, who, seen


def connect(space: str, address: str, port: int, **more) -> tuple[socket.socket, str, str]:
    """Call `dial` in a namespace."""
    return run_in_netns(space, lambda: dial(address, port, **more))


def call(space: str, address: str, port: int, **more) -> tuple[str, str]:
    """Open and close one TCP connection. Return (backend, client address as seen)."""
    made, who, seen = connect(space, address, port, **more)
    made.close()
    return who, seen


@contextmanager
def without_syn_retransmits(space: str) -> Iterator[None]:
    """Fail if a client in the namespace retransmits a SYN, which delays it by a second or more."""

    def retransmits() -> int:
        names, values = run_in_netns(space, Path("/proc/thread-self/net/netstat").read_text).splitlines()[:2]
        return int(dict(zip(names.split(), values.split(), strict=True))["TCPSynRetrans"])

    before = retransmits()
    yield
    assert retransmits() == before, "a SYN was dropped instead of answered"


def hammer(space: str, address: str, port: int, count: int) -> Counter[str]:
    """Make `count` sequential connections from a subprocess. Return the number of replies by backend."""
    command = [sys.executable, "-m", "tests.contracts.netlab", address, str(port), str(count)]
    done = subprocess.run(
        ["ip", "netns", "exec", Lab.name(space), *command], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return Counter(json.loads(done.stdout))


def exchange(connection: socket.socket) -> str:
    """Send on an open connection and return the name of the backend that replies."""
    connection.send(b"x\n")
    return connection.recv(100).decode().split()[0]


@contextmanager
def tcp_pair(
    client: str, address: str, port: int, server: str, target: int
) -> Iterator[tuple[socket.socket, socket.socket]]:
    """Yield both ends of a connection from the namespace `client` to a new listener in `server`."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with run_in_netns(server, lambda: socket.create_server(("", target), family=family)) as listener:
        listener.settimeout(5)
        with (
            run_in_netns(client, socket.create_connection, (address, port), 5) as near,
            listener.accept()[0] as far,
        ):
            far.settimeout(5)
            yield near, far


def half_close(closing: socket.socket, other: socket.socket) -> None:
    """Close one direction, and return once the FIN is acknowledged."""
    closing.shutdown(socket.SHUT_WR)
    assert other.recv(1) == b""
    other.send(b"x")
    assert closing.recv(1) == b"x"


def flows(space: str, text: str) -> list[list[str]]:
    """Return the fields of the conntrack entries that contain `text`. The fifth is the remaining time."""
    shown = run_in_netns(space, Path("/proc/thread-self/net/nf_conntrack").read_text)
    return [line.split() for line in shown.splitlines() if text in line]


def udp_socket(space: str, address: str, port: int) -> socket.socket:
    """Return a connected UDP socket."""
    made = run_in_netns(
        space, socket.socket, socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM
    )
    made.settimeout(5)
    made.connect((address, port))
    return made


def raw_sctp(space: str) -> socket.socket:
    """Return a raw SCTP socket, which works without kernel SCTP support."""
    made = run_in_netns(space, socket.socket, socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_SCTP)
    made.settimeout(5)
    return made


def sctp_init(source: int, target: int) -> bytes:
    """Build an SCTP INIT packet."""
    chunk = struct.pack("!BBHIIHHI", 1, 0, 20, source, 1 << 16, 1, 1, 1)
    head = struct.pack("!HHI", source, target, 0)
    return head + google_crc32c.value(head + b"\0" * 4 + chunk).to_bytes(4, "little") + chunk


if __name__ == "__main__":
    answered = Counter[str]()
    for _ in range(int(sys.argv[3])):
        opened, answering, _ = dial(sys.argv[1], int(sys.argv[2]), timeout=3)
        opened.close()
        answered[answering] += 1
    print(json.dumps(answered))
