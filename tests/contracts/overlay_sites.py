"""Two-node fixtures for the overlay contract, on the simulated and the real kernel.

Each real node is a namespace, connected to the other by a veth pair. All names include the PID.
"""

import asyncio
import contextlib
import json
import os
import select
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any

import msgspec

from swarmpy.adapters.linux import netns
from swarmpy.adapters.overlay import KernelOverlay
from swarmpy.adapters.overlay.naming import container_end_name, namespace_name, port_name
from swarmpy.ports import Overlay
from swarmpy.sim.fakes.netstack import OTHER_ADDRESS, OTHER_MAC, Namespace, Netstack, VxlanDevice
from swarmpy.sim.fakes.overlay import SimOverlay
from swarmpy.sim.runtime.loop import Killed, Process, SimLoop
from swarmpy.sim.runtime.trace import Trace
from tests.contracts.overlay_crash import CRASH_EXIT_CODE

ADDRESSES = ("10.231.0.1", "10.231.0.2")
UNDERLAY_MTU = 1500
TIMEOUT = 5.0


class Node:
    """One node. `steps` records the steps that `overlay` has taken."""

    overlay: Overlay
    address: str
    steps: list[str]

    def renew(self) -> None:
        """Simulate an agent restart."""
        raise NotImplementedError

    def drift(self, network_id: str, what: str) -> None:
        """Make an external change to the network's kernel state."""
        raise NotImplementedError

    async def crash(self, name: str, arguments: tuple[Any, ...], at: int) -> bool:
        """Run the call in a process that crashes before step `at`. Return False if it finished first."""
        raise NotImplementedError

    def leftovers(self) -> list[str]:
        """Return the remaining kernel objects created by swarmpy."""
        raise NotImplementedError

    def free_end(self, endpoint_id: str) -> tuple[str, int] | None:
        """Return the MAC and MTU of the container end, if it is in the host namespace."""
        raise NotImplementedError

    def enter(self, network_id: str, endpoint_id: str, sandbox: str, addresses: tuple[str, ...]) -> None:
        """Create a sandbox and move the container end into it, as the Engine does."""
        raise NotImplementedError

    def end(self, sandbox: str) -> None:
        """Destroy the sandbox."""
        raise NotImplementedError

    def foreign(self, network_id: str) -> None:
        """Create an unmanaged namespace with the name that the network would use."""
        raise NotImplementedError

    def strange_tunnel(self, vni: int, port: int) -> None:
        """Create an unmanaged VXLAN device."""
        raise NotImplementedError

    def remove_strange_tunnel(self) -> None:
        raise NotImplementedError


class Site:
    kind: str
    nodes: list[Any]

    def run(self, scenario: Coroutine[Any, Any, Any]) -> Any:
        raise NotImplementedError

    def delivered(self, sender: str, network_id: str, address: str, timeout: float = TIMEOUT) -> str:
        """Return the sandbox on the second node that receives what `sender` sends to `address`."""
        raise NotImplementedError


# ---------------------------------------------------------------- simulated


class SimNode(Node):
    def __init__(self, loop: SimLoop, name: str, address: str, trace: Trace) -> None:
        self.loop = loop
        self.address = address
        self.stack = Netstack(loop, name, f"seed-{name}", trace, {address: UNDERLAY_MTU})
        self.sandboxes: dict[str, str] = {}
        self.renew()

    def renew(self) -> None:
        self.steps = []
        self.overlay = SimOverlay(self.stack, self.steps.append)

    def _room(self, network_id: str) -> Namespace:
        return self.stack.namespaces[namespace_name(network_id)]

    def drift(self, network_id: str, what: str) -> None:
        if what == "two vteps":
            tunnel = self._room(network_id).tunnel
            assert tunnel is not None
            next(iter(tunnel.fdb.values())).append("10.231.0.77")
            return
        assert self.stack.inject_drift(namespace_name(network_id), what)

    async def crash(self, name: str, arguments: tuple[Any, ...], at: int) -> bool:
        process, taken = Process("agent"), 0
        ended: asyncio.Future[bool] = self.loop.create_future()

        def step(word: str) -> None:
            nonlocal taken
            if taken == at:
                ended.set_result(True)
                self.loop.kill(process)
                raise Killed
            taken += 1

        async def call() -> None:
            await getattr(SimOverlay(self.stack, step), name)(*arguments)
            ended.set_result(False)

        self.loop.spawn(process, call())
        died = await ended
        self.renew()
        return died

    def leftovers(self) -> list[str]:
        return [name for name, room in self.stack.namespaces.items() if room.identity is not None]

    def free_end(self, endpoint_id: str) -> tuple[str, int] | None:
        for room in self.stack.namespaces.values():
            port = room.ports.get(port_name(endpoint_id))
            if port is not None and not port.sandbox:
                return port.mac, port.mtu
        return None

    def enter(self, network_id: str, endpoint_id: str, sandbox: str, addresses: tuple[str, ...]) -> None:
        self.stack.move_to_sandbox(container_end_name(endpoint_id), sandbox)
        self.sandboxes[endpoint_id] = sandbox

    def end(self, sandbox: str) -> None:
        self.stack.remove_sandbox(sandbox)

    def foreign(self, network_id: str) -> None:
        self.stack.namespaces[namespace_name(network_id)] = Namespace(None)

    def strange_tunnel(self, vni: int, port: int) -> None:
        self.stack.namespaces["strange"] = Namespace(None, tunnel=VxlanDevice(vni, "10.9.9.9", port, 1450))

    def remove_strange_tunnel(self) -> None:
        del self.stack.namespaces["strange"]


class SimSite(Site):
    kind = "simulated"

    def __init__(self) -> None:
        self.loop = SimLoop()
        trace = Trace(self.loop.time)
        self.nodes = [
            SimNode(self.loop, f"n{number}", address, trace) for number, address in enumerate(ADDRESSES)
        ]

    def run(self, scenario: Coroutine[Any, Any, Any]) -> Any:
        return self.loop.run(scenario)

    def delivered(self, sender: str, network_id: str, address: str, timeout: float = TIMEOUT) -> str:
        way = self.nodes[0].stack.route(namespace_name(network_id), address)
        if way is None:
            return ""
        mac, vtep, vni, port = way
        there = next((node for node in self.nodes if node.address == vtep), None)
        return there.sandboxes.get(there.stack.receiving_endpoint(vni, port, mac), "") if there else ""


# ---------------------------------------------------------------- real


def run(command: str, **words: Any) -> str:
    done = subprocess.run(command.split(), check=False, capture_output=True, text=True, **words)
    assert done.returncode == 0, f"{command}: {done.stderr}"
    return done.stdout


def batch(namespace: str, *lines: str) -> None:
    run(f"ip -n {namespace} -batch -", input="\n".join(lines) + "\n")


def inside(path: str, job: Callable[[], Any]) -> Any:
    """Run a short `job` in the namespace."""
    home = os.open(path, os.O_RDONLY)
    try:
        return netns.run_in_netns_fd(home, job)
    finally:
        os.close(home)


class RealNode(Node):
    def __init__(self, name: str, address: str, folder: Path) -> None:
        self.name = name
        self.address = address
        self.directory = str(folder)
        self.home = f"/run/netns/{name}"
        self.sandboxes: list[str] = []
        self.closing: list[KernelOverlay] = []
        self.server: subprocess.Popen[str] | None = None

    def renew(self) -> None:
        self.steps = []
        self.overlay = KernelOverlay(self.directory, self.home, self.steps.append)
        self.closing.append(self.overlay)

    def ip(self, network_id: str, *lines: str) -> None:
        path = self.overlay.namespace(network_id)
        run(f"nsenter --net={path} ip -batch -", input="\n".join(lines) + "\n")

    def drift(self, network_id: str, what: str) -> None:
        path = self.overlay.namespace(network_id)
        held = json.loads(run(f"nsenter --net={path} ip -j link"))
        port = next((item["ifname"] for item in held if item["ifname"].startswith("sp")), "")
        found = json.loads(run(f"nsenter --net={path} ip -j addr show dev br0"))
        first = next((f"{item['local']}/{item['prefixlen']}" for item in found[0]["addr_info"]), "")
        lines = {
            "tunnel gone": ["link del vx0"],
            "tunnel down": ["link set vx0 down"],
            "tunnel mtu": ["link set vx0 mtu 1300"],
            "tunnel loose": ["link set vx0 nomaster"],
            "another tunnel": ["link del vx0", "link add vx0 type vxlan id 69632 dstport 4789 local 10.231.0.9",
                               "link set vx0 master br0 up mtu 1450"],
            "bridge gone": ["link del br0"],
            "bridge down": ["link set br0 down"],
            "bridge mtu": ["link set br0 mtu 1300"],
            "bridge mac": [f"link set br0 address {OTHER_MAC}"],
            "gateway gone": [f"addr del {first} dev br0"],
            "gateway surplus": [f"addr add {OTHER_ADDRESS} dev br0"],
            "loopback down": ["link set lo down"],
            "port down": [f"link set {port} down"],
            "port loose": [f"link set {port} nomaster"],
            "port mtu": [f"link set {port} mtu 1300"],
            "port nameless": [f"link set {port} alias nobody"],
            "port gone": [f"link del {port}"],
        }.get(what)  # fmt: skip
        if what == "knob":
            inside(path, lambda: Path("/proc/sys/net/ipv4/conf/all/rp_filter").write_text("1"))
        elif what == "two vteps":
            mac = run(f"nsenter --net={path} bridge fdb show dev vx0").split()[0]
            run(f"nsenter --net={path} bridge fdb append {mac} dev vx0 dst 10.231.0.77 self permanent")
        else:
            assert lines is not None, what
            self.ip(network_id, *lines)

    async def crash(self, name: str, arguments: tuple[Any, ...], at: int) -> bool:
        if self.server is None:
            command = [sys.executable, "-m", "tests.contracts.overlay_crash", self.directory, self.home]
            self.server = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self.server.stdin is not None
        assert self.server.stdout is not None
        self.server.stdin.write(msgspec.json.encode([name, arguments, at]).decode() + "\n")
        self.server.stdin.flush()
        status = int(self.server.stdout.readline())
        assert status in (0, CRASH_EXIT_CODE)
        self.renew()
        return status == CRASH_EXIT_CODE

    def leftovers(self) -> list[str]:
        links = json.loads(run(f"ip -n {self.name} -j link"))
        names = [link["ifname"] for link in links if link["ifname"] not in ("lo", "eth0", "strange")]
        mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()
                  if line.split()[1].startswith(self.directory + "/")]  # fmt: skip
        return sorted([*os.listdir(self.directory), *names, *mounts])

    def free_end(self, endpoint_id: str) -> tuple[str, int] | None:
        for load in json.loads(run(f"ip -n {self.name} -j link")):
            if load["ifname"] == container_end_name(endpoint_id):
                return load["address"], load["mtu"]
        return None

    def enter(self, network_id: str, endpoint_id: str, sandbox: str, addresses: tuple[str, ...]) -> None:
        space = self.sandbox(sandbox)
        run(f"ip netns add {space}")
        self.sandboxes.append(sandbox)
        free = container_end_name(endpoint_id)
        batch(self.name, f"link set {free} netns {space}")
        batch(space, "link set lo up", f"link set {free} name eth0",
              *[f"addr add {cidr} dev eth0" + (" nodad" if ":" in cidr else "") for cidr in addresses],
              "link set eth0 up")  # fmt: skip
        # The kernel activates the port and addresses shortly after link-up, and holds its lock meanwhile.
        path, deadline = self.overlay.namespace(network_id), time.monotonic() + TIMEOUT
        for look in (
            f"ip -n {space} -j link show eth0",
            f"nsenter --net={path} ip -j link show {port_name(endpoint_id)}",
        ):
            while json.loads(run(look))[0]["operstate"] != "UP":
                assert time.monotonic() < deadline, f"not up: {look}"
                time.sleep(0.01)
        # Even without DAD, an IPv6 address gets its local route from a work queue. Until then it can be bound,
        # but packets for it are dropped.
        for address in (cidr.partition("/")[0] for cidr in addresses if ":" in cidr):
            while not run(f"ip -n {space} -6 route show table local {address}"):
                assert time.monotonic() < deadline, f"no local route: {address}"
                time.sleep(0.01)

    def sandbox(self, sandbox: str) -> str:
        return f"{self.name}{sandbox}"

    def end(self, sandbox: str) -> None:
        batch(self.sandbox(sandbox), "link del eth0")  # like namespace teardown, but synchronous
        self.drop(sandbox)

    def drop(self, sandbox: str) -> None:
        self.sandboxes.remove(sandbox)
        run(f"ip netns del {self.sandbox(sandbox)}")

    def foreign(self, network_id: str) -> None:
        name = f"{self.name}foreign"
        run(f"ip netns add {name}")
        target = Path(self.directory) / namespace_name(network_id)
        Path(self.directory).mkdir(exist_ok=True)
        target.touch()
        run(f"mount --bind /run/netns/{name} {target}")
        run(f"ip netns del {name}")

    def drop_foreign(self) -> None:
        for name in os.listdir(self.directory):
            run(f"umount {self.directory}/{name}")
            os.unlink(f"{self.directory}/{name}")

    def strange_tunnel(self, vni: int, port: int) -> None:
        batch(self.name, f"link add strange type vxlan id {vni} dstport {port} local 10.9.9.9",
              "link set strange up")  # fmt: skip

    def remove_strange_tunnel(self) -> None:
        batch(self.name, "link del strange")

    def tidy(self) -> None:
        """Remove everything that a test left behind."""
        for sandbox in list(self.sandboxes):
            self.drop(sandbox)
        asyncio.run(self.overlay.clear())
        for overlay in self.closing:
            overlay.close()
        self.closing = []
        assert self.leftovers() == []

    def close(self) -> None:
        if self.server is not None:
            self.server.communicate()
        # The adapter bind-mounts the directory onto itself, which os.path.ismount does not detect.
        if any(line.split()[1] == self.directory for line in Path("/proc/mounts").read_text().splitlines()):
            run(f"umount {self.directory}")


class RealSite(Site):
    kind = "kernel"

    def __init__(self, nodes: list[RealNode]) -> None:
        self.nodes = nodes

    def run(self, scenario: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run(scenario)

    def socket(
        self, node: RealNode, sandbox: str, family: int, kind: int = socket.SOCK_DGRAM
    ) -> socket.socket:
        made = inside(f"/run/netns/{node.sandbox(sandbox)}", lambda: socket.socket(family, kind))
        made.settimeout(TIMEOUT)
        return made

    def delivered(self, sender: str, network_id: str, address: str, timeout: float = TIMEOUT) -> str:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        ears: dict[socket.socket, str] = {}
        with contextlib.ExitStack() as stack:
            for sandbox in self.nodes[1].sandboxes:
                ear = stack.enter_context(self.socket(self.nodes[1], sandbox, family))
                ear.bind(("", 7000))
                ears[ear] = sandbox
            mouth = stack.enter_context(self.socket(self.nodes[0], sender, family))
            mouth.sendto(b"hello", (address, 7000))
            heard, _, _ = select.select(list(ears), [], [], timeout)
            return ears[heard[0]] if heard else ""


@contextlib.contextmanager
def real_nodes() -> Iterator[list[RealNode]]:
    """Yield two nodes connected by a veth pair."""
    # Avoid pytest's directory: its cleanup of earlier runs fails on mount points.
    directory = Path(tempfile.mkdtemp(prefix="swt"))
    names = [f"swt{os.getpid()}n{number}" for number in range(2)]
    made: list[RealNode] = []
    try:
        for name in names:
            run(f"ip netns add {name}")
        batch(names[0], "link set lo up", f"link add eth0 type veth peer name eth0 netns {names[1]}",
              f"addr add {ADDRESSES[0]}/24 dev eth0", "link set eth0 up")  # fmt: skip
        batch(names[1], "link set lo up", f"addr add {ADDRESSES[1]}/24 dev eth0", "link set eth0 up")
        for name, address in zip(names, ADDRESSES, strict=True):
            made.append(RealNode(name, address, directory / name))
            (directory / name).mkdir()
        yield made
    finally:
        for node in made:
            node.close()
        for name in names:
            subprocess.run(["ip", "netns", "del", name], check=False)
        shutil.rmtree(directory)
