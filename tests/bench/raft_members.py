"""Three-member Raft cluster on loopback, with real processes, files, fdatasync and mutual TLS.

    python -m tests.bench.raft_members FOLDER NAME     (one member; started by the benchmark)

Each member has a minimal TCP endpoint for proposals, so that its client costs the same as etcd's. It also
reads JSON commands from stdin, one per line, writes a response line for each, and exits on EOF.
"""

import asyncio
import json
import signal
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import uvloop

from swarmpy.adapters.clock import SystemClock, SystemEntropy
from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.raft import RaftLog
from swarmpy.adapters.wire import TlsTransport
from swarmpy.manager.manager import Manager
from swarmpy.model import codec
from swarmpy.pki.authorization import RevocationList
from swarmpy.pki.ca import CertificateAuthority
from swarmpy.pki.encryption import KEY_FILE, DataKeys
from swarmpy.pki.identity import IdentityHolder, NodeIdentity, make_key_and_csr
from swarmpy.ports import RaftError, RaftMember, SnapshotData, StateMachine
from tests.bench.puts import ProposalClient

NAMES = ("m0", "m1", "m2")
ELECTION_TIMEOUT = 60.0


def free_ports(count: int) -> list[int]:
    """Return `count` currently unused TCP ports on loopback."""
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    found = [entry.getsockname()[1] for entry in sockets]
    for item in sockets:
        item.close()
    return found


def stop(running: list[subprocess.Popen[bytes]]) -> None:
    """Terminate the processes and wait for them to exit."""
    for process in running:
        process.send_signal(signal.SIGTERM)
    for process in running:
        try:
            process.wait(10)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


# ------------------------------------------------------------ parent process


class RaftCluster:
    """Context manager for a cluster in `folder`. Each member is a process running `module`."""

    name, client = "swarmpy", ProposalClient

    def __init__(self, folder: Path, module: str = "tests.bench.raft_members") -> None:
        self._directory, self.module = folder, module
        self._members: dict[str, subprocess.Popen[bytes]] = {}
        self._doors: dict[str, int] = {}

    def __enter__(self) -> RaftCluster:
        self._directory.mkdir()
        authority = CertificateAuthority.create(time.time_ns())
        wires, doors = free_ports(len(NAMES)), free_ports(len(NAMES))
        for name, transport, door in zip(NAMES, wires, doors, strict=True):
            key, csr = make_key_and_csr()
            cert = authority.issue(csr, name, "manager", "bench", time.time_ns())
            about = {"cert": cert.decode(), "key": key.decode(), "bundle": authority.cert_pem.decode(), "door": door,
                     "addresses": [f"127.0.0.1:{port}" for port in wires], "address": f"127.0.0.1:{transport}"}  # fmt: skip
            (self._directory / f"{name}.json").write_text(json.dumps(about))
            self._doors[name] = door
        for name in NAMES:
            self.start(name)
        return self

    def __exit__(self, *_: object) -> None:
        stop(list(self._members.values()))

    def start(self, name: str) -> None:
        """Start a member process."""
        command = [sys.executable, "-m", self.module, str(self._directory), name]
        self._members[name] = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
        )  # separate session: Ctrl-C goes to the parent, and the member exits with it

    def end(self, name: str) -> None:
        """Stop a member."""
        stop([self._members.pop(name)])

    def ask(self, name: str, do: str, **about: Any) -> Any:
        """Send command `do` to a member and return its response."""
        process = self._members[name]
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(json.dumps({"do": do, **about}).encode() + b"\n")
        process.stdin.flush()
        said = process.stdout.readline()
        if not said:
            raise SystemExit(f"Raft member {name} exited; see its output above")
        return json.loads(said)

    def leading(self) -> str:
        """Return the leader's name. Raises TimeoutError."""
        end = time.monotonic() + ELECTION_TIMEOUT
        while time.monotonic() < end:
            for name in self._members:
                if self.ask(name, "status")["role"] == "leader":
                    return name
            time.sleep(0.1)
        raise TimeoutError("no Raft leader was elected")

    def leader(self) -> int:
        """Return the port of the leader's write endpoint."""
        return self._doors[self.leading()]


# ------------------------------------------------------------ member process


class KeyValueStore:
    """Key-value state machine, like etcd's but without revision history."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}

    def apply(self, index: int, entry: bytes) -> int:
        key, _, value = entry.partition(b"\0")
        self.values[key] = value
        return index

    def save(self) -> Callable[[], bytes]:
        values = dict(self.values)
        return lambda: codec.encode(values)

    def load(self, snapshot: SnapshotData) -> Callable[[], None]:
        values = codec.decode_any(dict[bytes, bytes], memoryview(snapshot))

        def take() -> None:
            self.values = values

        return take


class ProposalServer(asyncio.Protocol):
    """Write endpoint. Proposes each write in its own task, as the manager's callers do."""

    def __init__(self, log: RaftLog) -> None:
        self._log = log
        self._in = b""
        self._out: list[bytes] = []
        self._tasks: set[asyncio.Task[None]] = set()

    def connection_made(self, transport) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        data, at = self._in + data, 0
        while at + 8 <= len(data):
            size, number = struct.unpack_from(">II", data, at)
            if at + 8 + size > len(data):
                break
            task = asyncio.create_task(self._propose(number, data[at + 8 : at + 8 + size]))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
            at += 8 + size
        self._in = data[at:]

    async def _propose(self, number: int, entry: bytes) -> None:
        status = 0
        try:
            await self._log.propose(entry)
        except RaftError:
            status = 1
        if not self._out:
            asyncio.get_running_loop().call_soon(self._flush)
        self._out.append(struct.pack(">IB", number, status))

    def _flush(self) -> None:
        self._transport.write(b"".join(self._out))
        self._out.clear()


class Child:
    """A Raft member process. Method do_X handles command X."""

    def __init__(self, folder: Path, name: str, machine: StateMachine) -> None:
        about = json.loads((folder / f"{name}.json").read_text())
        clock, entropy = SystemClock(), SystemEntropy()
        self.clock, self.entropy = clock, entropy
        identity = NodeIdentity(*(about[part].encode() for part in ("cert", "key", "bundle")))
        home = folder / name
        disk = FileDisk(home)
        keys = DataKeys.load(disk) if disk.exists(KEY_FILE) else DataKeys.create(disk)
        members = [RaftMember(*pair) for pair in zip(NAMES, about["addresses"], strict=True)]
        self.transport = TlsTransport(IdentityHolder(identity), clock, RevocationList())
        self.address, self.door = about["address"], about["door"]
        self.log = RaftLog(
            name, self.address, FileDisk(home), self.transport, clock, entropy, machine, keys.encryptor(),
            bootstrap_members=members, snapshot_disk=FileDisk(home),
        )  # fmt: skip
        self.part: RaftLog | Manager = self.log
        """The component that `run` starts and stops."""
        self.begun = time.monotonic()

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        over = asyncio.Event()
        loop.add_signal_handler(signal.SIGTERM, over.set)
        await self.transport.start(self.address)
        self.begun = time.monotonic()
        await self.part.start()
        await loop.create_server(lambda: ProposalServer(self.log), "127.0.0.1", self.door)
        lines = asyncio.StreamReader()
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
        answering = asyncio.create_task(self._answer(lines))
        answering.add_done_callback(lambda _: over.set())
        await over.wait()
        await self.part.stop()
        await self.transport.stop()
        if answering.done():
            answering.result()
        answering.cancel()

    async def _answer(self, lines: asyncio.StreamReader) -> None:
        while line := await lines.readline():
            said = json.loads(line)
            answer = await getattr(self, "do_" + said.pop("do"))(**said)
            print(json.dumps(answer), flush=True)

    async def do_status(self) -> dict[str, Any]:
        status = self.log.status()
        return {"role": status.role.value, "commit": status.commit_index}


def main() -> None:
    directory, name = sys.argv[1:]
    uvloop.run(Child(Path(directory), name, KeyValueStore()).run())


if __name__ == "__main__":
    main()
