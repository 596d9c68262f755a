"""The VRRP instance of one floating address, run by a keepalived of its own."""

import asyncio
import shutil
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from pathlib import Path

from msgspec.structs import replace

from swarmpy.adapters.nftables import libnftables
from swarmpy.features.addresses.adapter.vrrp import config, links, neighbours, relay
from swarmpy.features.addresses.adapter.vrrp.process import Process, find_program
from swarmpy.features.addresses.plan import election
from swarmpy.features.addresses.port.vrrp import Link, VrrpError
from swarmpy.model.labels.routes import HEALTH_PATH
from swarmpy.model.network.floating import Assignment, Survey
from swarmpy.ports import NetworkError

HEALTH_TIMEOUT = 2.0
_IFINDEX_FILE = "ifindex"
_SHELL = Path("/bin/sh").resolve()
"""The shell's real path, because keepalived 2.3 disables a script whose path has a symbolic link."""
_HEALTH_REQUEST = f"GET {HEALTH_PATH} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode()
_PROXY_HEADER = b"PROXY UNKNOWN\r\n"


class Keepalived:
    """Implements `Instance`. `directory` exists from the first start until the address is off the node."""

    def __init__(self, address: str, directory: Path) -> None:
        self._address = address
        self._directory = directory
        self._process = Process(directory)
        self._applied: tuple[Assignment, Link, bool] | None = None
        self._relayed: tuple[Link, str] | None = None
        self._preambles = [b"", _PROXY_HEADER]
        """The bytes to send before a health request: nothing, or a PROXY protocol header.

        The first entry is used, and the two are swapped after a request that gets neither 200 nor 503.
        """

    async def locate(self) -> Link | None:
        """Return the link whose network contains the address, if there is one."""
        return await _in_thread("read the routing table", lambda: links.locate(self._address))

    async def survey(self) -> Survey:
        """Ask who has the address, and listen for advertisements."""
        link = await self.locate()
        if link is None:
            return Survey()
        with _failing_to(f"ask for the address on {link.interface}"):
            found = await neighbours.survey(self._address, link)
        return replace(found, is_local=await self.holds(), has_keepalived=find_program() is not None)

    async def health_status(self, port: int) -> int:
        """Request the health path through the routing mesh. The proxy may demand the PROXY protocol."""
        host = "::1" if ":" in self._address else "127.0.0.1"
        status = 0
        with suppress(OSError, ValueError):
            async with asyncio.timeout(HEALTH_TIMEOUT):
                reader, writer = await asyncio.open_connection(host, port)
                try:
                    writer.write(self._preambles[0] + _HEALTH_REQUEST)
                    status = int((await reader.readline()).partition(b" ")[2][:3])
                finally:
                    writer.close()
        if status not in (200, 503):
            self._preambles.reverse()
        return status

    def is_running(self) -> bool:
        """Return whether keepalived is running."""
        return self._process.is_running()

    def is_bound_to(self, link: Link) -> bool:
        """Return whether keepalived was configured for the link's present interface index.

        Before 2.3.3, keepalived opens no sockets on an interface that was recreated.
        """
        try:
            return (self._directory / _IFINDEX_FILE).read_text() == str(link.ifindex)
        except OSError:  # it is not running, or its interface is unknown
            return True

    async def holds(self) -> bool:
        """Ask the kernel whether the node has the address."""
        return await _in_thread("read the addresses", lambda: links.is_local(self._address))

    async def apply(self, assignment: Assignment, link: Link, *, insists: bool) -> None:
        """Start keepalived, or reload it if its configuration has changed."""
        if self._applied != (assignment, link, insists):
            text = config.render(assignment, link, self._directory, _SHELL, insists=insists)
            await _in_thread("configure keepalived", lambda: self._configure(text, link))
            self._applied = (assignment, link, insists)

    def _configure(self, text: str, link: Link) -> None:
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._write(config.SCRIPT_FILE, config.SCRIPT)
        self._write(_IFINDEX_FILE, str(link.ifindex))
        has_changed = self._write(config.MAIN_FILE, text)
        self._process.protect()
        if not self._process.is_running():
            self.renew(election.PRIORITIES[election.FAILING])
            self._process.start()
        elif has_changed:
            self._process.reload()

    async def relay(self, link: Link, drained_holder: str) -> None:
        """Replace the rules if they have changed. A failure is raised once, and not retried."""
        if self._relayed == (link, drained_holder):
            return
        self._relayed = (link, drained_holder)
        if drained_holder:
            rules = relay.render(self._address, link, drained_holder)
            await _in_thread("keep a drained holder's connections open", lambda: libnftables.run(rules))
        else:
            await asyncio.to_thread(self._remove_relay)

    def _remove_relay(self) -> None:
        with suppress(NetworkError):  # a kernel without nftables has no table to remove
            libnftables.run(relay.render_removal(self._address))

    def renew(self, priority: int | None) -> None:
        """Write the files that keepalived follows. They are in tmpfs, so this does not block."""
        with _failing_to("set keepalived's priority"):
            uptime = int(Path("/proc/uptime").read_bytes().partition(b".")[0])
            self._write(config.LEASE_FILE, f"{uptime + election.LEASE_SECONDS}\n")
            if priority is not None:
                self._write(config.PRIORITY_FILE, f"{priority - config.BASE_PRIORITY}\n")

    async def remove(self) -> None:
        """Stop keepalived, and remove the address, the relay rules and the files.

        If keepalived was never started for this address, the address is left on the node.
        """
        self._applied = None
        self._relayed = None
        if self._directory.exists():
            await _in_thread("stop keepalived", self._remove)

    def _remove(self) -> None:
        self._process.stop()
        links.remove_address(self._address)
        self._remove_relay()
        shutil.rmtree(self._directory)

    def _write(self, name: str, text: str) -> bool:
        """Replace a file atomically unless it has this content, and return whether it was replaced."""
        path = self._directory / name
        with suppress(FileNotFoundError):
            if path.read_text() == text:
                return False
        temporary = self._directory / ".new"
        temporary.write_text(text)
        temporary.replace(path)
        return True


@contextmanager
def _failing_to(operation: str) -> Generator[None]:
    try:
        yield
    except (OSError, NetworkError) as error:
        raise VrrpError(f"cannot {operation}: {error}") from None


async def _in_thread[T](operation: str, function: Callable[[], T]) -> T:
    with _failing_to(operation):
        return await asyncio.to_thread(function)
