"""wireguard-go, through its control socket (https://www.wireguard.com/xplatform/).

The program detaches itself, so it outlives the daemon. It exits when its device is deleted.
"""

import base64
import os
import shutil
import socket
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from swarmpy.adapters.linux import priority
from swarmpy.features.wireguard.adapter.backend import KEEPALIVE_SECONDS, DeviceState, PeerChange
from swarmpy.model.network.tunnels import ObservedPeer, join_endpoint, split_endpoint

SEARCH_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
SOCKET_DIRECTORY = Path("/var/run/wireguard")
TIMEOUT = 10.0


class UserspaceBackend:
    """Implements `Backend`. `prefix` is a command that runs the program with its socket in `directory`."""

    name = "wireguard-go"

    def __init__(self, device: str, directory: Path = SOCKET_DIRECTORY, prefix: Sequence[str] = ()) -> None:
        self._device = device
        self._socket = directory / f"{device}.sock"
        self._prefix = prefix

    def create(self) -> bool:
        """Start the program. Its socket exists when the first process has ended."""
        program = shutil.which("wireguard-go", path=SEARCH_PATH)
        if program is None:
            return False
        try:
            result = subprocess.run(
                [*self._prefix, program, self._device],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                errors="replace",
                env={"PATH": SEARCH_PATH},
                cwd="/",
                start_new_session=True,
                timeout=TIMEOUT,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise OSError(f"wireguard-go did not start within {TIMEOUT:g} s") from None
        if result.returncode:
            reason = result.stdout.strip().rpartition("\n")[2] or f"exit status {result.returncode}"
            raise OSError(f"wireguard-go failed (it needs /dev/net/tun): {reason[:300]}")
        return True

    def read(self) -> DeviceState | None:
        """Return the device's state, or None if no program serves its socket."""
        try:
            reply = self._request(["get=1"])
        except FileNotFoundError, ConnectionRefusedError:
            return None
        priority.protect_running("wireguard-go", self._device)
        try:
            return parse_state(reply)
        except ValueError:  # its message could quote a key
            raise OSError("wireguard-go sent a malformed reply") from None

    def configure(self, private_key: str, port: int) -> None:
        """Set the device's key and UDP port. Setting the same port again would reopen the UDP socket."""
        current = self.read() or DeviceState()
        listen = [f"listen_port={port}"] if current.port != port else []
        self._request(["set=1", f"private_key={_to_hex(private_key)}", *listen])

    def change_peers(self, changes: Sequence[PeerChange]) -> None:
        """Apply the changes in order."""
        self._request(["set=1", *(line for change in changes for line in _peer_lines(change))])

    def _request(self, lines: Iterable[str]) -> list[str]:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(TIMEOUT)
            connection.connect(str(self._socket))
            connection.sendall("\n".join([*lines, "", ""]).encode())
            with connection.makefile(encoding="ascii", errors="replace") as stream:
                reply = list(iter(lambda: stream.readline().rstrip("\n"), ""))
        status = reply.pop().removeprefix("errno=").removeprefix("-") if reply else ""
        if not status.isdecimal():
            raise OSError("wireguard-go ended its reply early")
        if code := int(status):
            raise OSError(code, os.strerror(code))
        return reply


def _peer_lines(change: PeerChange) -> Iterator[str]:
    yield f"public_key={_to_hex(change.public_key)}"
    if change.remove:
        yield "remove=true"
        return
    if change.endpoint:
        yield f"endpoint={join_endpoint(*split_endpoint(change.endpoint))}"
    yield f"persistent_keepalive_interval={KEEPALIVE_SECONDS}"
    if change.replace:
        yield "replace_allowed_ips=true"
    yield from (f"allowed_ip={address}/32" for address in sorted(change.addresses))


def parse_state(lines: Iterable[str]) -> DeviceState:
    """Parse the reply to `get`, in which each `public_key` begins a peer. Raises ValueError."""
    state = DeviceState()
    key = ""
    peers = state.peers
    for name, _, value in (line.partition("=") for line in lines):
        if name == "private_key":
            state = replace(state, private_key=_from_hex(value))
        elif name == "listen_port":
            state = replace(state, port=int(value))
        elif name == "public_key":
            key = _from_hex(value)
            peers[key] = ObservedPeer()
        elif key and name == "endpoint":
            peers[key] = replace(peers[key], endpoint=value)
        elif key and name == "last_handshake_time_sec":
            peers[key] = replace(peers[key], handshake=int(value))
        elif key and name == "allowed_ip":
            peers[key] = replace(peers[key], addresses=peers[key].addresses | {value.removesuffix("/32")})
    return state


def _to_hex(key: str) -> str:
    return base64.b64decode(key).hex()


def _from_hex(key: str) -> str:
    return base64.b64encode(bytes.fromhex(key)).decode()
