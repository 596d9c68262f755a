"""IPsec scenario that runs inside User-mode Linux, using the real adapters.

Two nodes and a non-member host share an underlay with one encrypted and one unencrypted network. This module
records observations, and test_encryption.py asserts on them.
"""

import asyncio
import json
import socket
import struct
import subprocess
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from swarmpy.adapters.linux import ipsec, netlink
from swarmpy.adapters.linux.ipsec import KernelIpsec
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.overlay import KernelOverlay
from swarmpy.lab.processes import timeout_scale
from swarmpy.ports import IpsecKey, IpsecTable, Link, Neighbor
from tests.contracts.crash_points import crash_at_every_step
from tests.contracts.netlab import Lab, ip
from tests.contracts.spoofer import process, send
from tests.contracts.tap import Tap

PLAIN_PORT, ENCRYPTED_PORT = 4789, 4790
ENCRYPTED_VNI, PLAIN_VNI = 5000, 5001
"""VXLAN IDs."""
MTU = 1500 - 50 - 34
CANARY = b"canary-that-nobody-may-see"
NODES = ("10.99.0.1", "10.99.0.2")
NON_MEMBER = "10.99.0.66"
INSIDE = {ENCRYPTED_VNI: ("10.8.0.1", "10.8.0.2"), PLAIN_VNI: ("10.9.0.1", "10.9.0.2")}


class Node:
    def __init__(self, lab: Lab, number: int) -> None:
        self.number, self.address, self.peer = number, NODES[number], NODES[1 - number]
        self.space = lab.space(f"n{number}")
        lab.plug(self.space, "eth0", "under", f"{self.address}/24")
        self.overlay = KernelOverlay(f"/run/netns{number}", self.space)
        self.cipher = KernelIpsec(self.space)

    def mac(self, vni: int, number: int) -> str:
        return f"02:00:00:00:{vni & 255:02x}:{number + 1:02x}"

    async def weave(self) -> None:
        for vni, port in ((ENCRYPTED_VNI, ENCRYPTED_PORT), (PLAIN_VNI, PLAIN_PORT)):
            await self.overlay.ensure(Link(
                network_id=f"net{vni}", vni=vni, mtu=MTU, local=self.address, port=port,
                gateways=(f"{INSIDE[vni][self.number]}/24",), bridge_mac=self.mac(vni, self.number),
            ))  # fmt: skip
            other = 1 - self.number
            await self.overlay.update_neighbors(
                f"net{vni}", [Neighbor(self.mac(vni, other), self.peer, (INSIDE[vni][other],))], []
            )

    def room(self, vni: int) -> str:
        return self.overlay.namespace(f"net{vni}")

    def table(self, *numbers: int, sending: int = 0) -> IpsecTable:
        secrets = tuple(IpsecKey(number, bytes([number]) * 32) for number in numbers)
        return IpsecTable(self.address, ENCRYPTED_PORT, (self.peer,), sending, secrets)


def udp(space: str, address: str, port: int = 7000) -> socket.socket:
    made = run_in_netns(space, socket.socket, socket.AF_INET, socket.SOCK_DGRAM)
    made.bind((address, port))
    made.settimeout(5)
    return made


class Echo(threading.Thread):
    """UDP echo server on a node's address in a network."""

    def __init__(self, node: Node, vni: int) -> None:
        super().__init__(daemon=True)
        self.socket = udp(node.room(vni), INSIDE[vni][node.number], 7001)
        self.socket.settimeout(None)
        self.heard: list[bytes] = []
        self.start()

    def run(self) -> None:
        while True:
            data, peer = self.socket.recvfrom(4000)
            self.heard.append(data)
            with suppress(OSError):
                self.socket.sendto(data, peer)


def echoes_back(node: Node, vni: int, data: bytes = CANARY, wait: float = 5) -> bool:
    """Return whether the other node's echo server responds."""
    with udp(node.room(vni), INSIDE[vni][node.number]) as made:
        made.setsockopt(socket.IPPROTO_IP, 10, 2)  # never fragment
        made.settimeout(wait)
        try:
            made.sendto(data, (INSIDE[vni][1 - node.number], 7001))
            return made.recv(4000) == data
        except OSError:
            return False


def frame(node: Node, word: bytes) -> bytes:
    """Build a VXLAN packet for the node's echo server that appears to come from the other node."""
    source, target = (
        socket.inet_aton(INSIDE[ENCRYPTED_VNI][item]) for item in (1 - node.number, node.number)
    )
    datagram = struct.pack("!HHHH", 7000, 7001, 8 + len(word), 0) + word
    head = struct.pack("!BBHHHBBH4s4s", 0x45, 0, 20 + len(datagram), 1, 0, 64, 17, 0, source, target)
    total = sum(struct.unpack("!10H", head))
    total = (total & 0xFFFF) + (total >> 16)
    head = head[:10] + struct.pack("!H", 0xFFFF - ((total & 0xFFFF) + (total >> 16))) + head[12:]
    macs = b"".join(
        bytes.fromhex(node.mac(ENCRYPTED_VNI, item).replace(":", ""))
        for item in (node.number, 1 - node.number)
    )
    return struct.pack("!II", 0x08000000, ENCRYPTED_VNI << 8) + macs + b"\x08\x00" + head + datagram


def raw_esp(space: str, target: str, source: str, payload: bytes) -> None:
    """Send a raw ESP packet from any source address."""
    with run_in_netns(space, socket.socket, socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as made:
        head = struct.pack("!BBHHHBBH", 0x45, 0, 20 + len(payload), 1, 0, 64, 50, 0)
        made.sendto(head + socket.inet_aton(source) + socket.inet_aton(target) + payload, (target, 0))


def statistics(space: str) -> dict[str, int]:
    def read() -> str:
        with open("/proc/thread-self/net/xfrm_stat") as file:
            return file.read()

    return {name: int(count) for name, count in map(str.split, run_in_netns(space, read).splitlines())}


def shell(space: str, command: str) -> str:
    done = subprocess.run(["ip", "netns", "exec", Lab.name(space), "sh", "-c", command], capture_output=True, text=True, check=False)  # fmt: skip
    return done.stdout + done.stderr


class Stream(threading.Thread):
    """Sends numbered datagrams and counts the echoes until stopped."""

    def __init__(self, node: Node) -> None:
        super().__init__(daemon=True)
        self.socket, self.node = udp(node.room(ENCRYPTED_VNI), INSIDE[ENCRYPTED_VNI][node.number], 7002), node
        self.sent, self.back = 0, 0
        self.ending = threading.Event()
        self.start()

    def run(self) -> None:
        target = (INSIDE[ENCRYPTED_VNI][1 - self.node.number], 7001)
        while not self.ending.is_set():
            self.socket.sendto(struct.pack("!I", self.sent) + CANARY, target)
            self.sent += 1
            if self.sent % 8 == 0:
                self.drain(0.001)
        self.drain(timeout_scale())

    def drain(self, wait: float) -> None:
        self.socket.settimeout(wait)
        with suppress(TimeoutError):
            while self.back < self.sent:
                self.socket.recv(4000)
                self.back += 1


async def rotations(one: Node, two: Node, tap: Tap) -> dict[str, Any]:
    """Rotate keys under traffic, updating the nodes at different times and in both orders."""
    stream = Stream(one)
    marks = []
    for turn in range(1, 7):
        for node in (one, two) if turn % 2 else (two, one):
            marks.append(await node.cipher.apply(node.table(turn + 1, turn + 2, turn + 3, sending=turn + 2)))
            await asyncio.sleep(0.15)
    stream.ending.set()
    await asyncio.to_thread(stream.join)
    spis = shell(one.space, "ip xfrm state | grep -c spi")
    return {"sent": stream.sent, "back": stream.back, "marks": len(set(marks)), "states": int(spis),
            "wire": tap.take()}  # fmt: skip


async def attacks(one: Node, two: Node, unauthenticated: str, echo: Echo, tap: Tap) -> dict[str, Any]:
    """Send unauthorized packets to the first node, and record which ones reach its echo server."""
    echo.heard.clear()
    before = statistics(one.space)
    run_in_netns(unauthenticated, send, one.address, ENCRYPTED_PORT, frame(one, b"outsider"))
    run_in_netns(unauthenticated, send, one.address, ENCRYPTED_PORT, frame(one, b"posing"), two.address)
    run_in_netns(unauthenticated, send, one.address, PLAIN_PORT, frame(one, b"other port"))
    spi = bytes.fromhex(shell(one.space, f"ip xfrm state list dst {one.address}").split("spi 0x")[1][:8])
    for source in (NON_MEMBER, two.address):
        raw_esp(
            unauthenticated, one.address, source, spi + struct.pack("!I", 7) + frame(one, b"esp") + bytes(18)
        )
    echoes_back(two, ENCRYPTED_VNI)
    after = statistics(one.space)
    heard = [word.decode() for word in echo.heard if word != CANARY]
    found = {
        "heard": heard,
        "refused": {key: after[key] - before[key] for key in after if after[key] != before[key]},
    }
    echo.heard.clear()
    process(two.space, one.address, ENCRYPTED_PORT, frame(one, b"local process"))
    echoes_back(two, ENCRYPTED_VNI)
    found["unguarded process"] = [word.decode() for word in echo.heard if word != CANARY]
    echo.heard.clear()
    drop = f"iptables-legacy -t raw -{{}} OUTPUT -p udp --dport {ENCRYPTED_PORT} -m owner --socket-exists -j DROP"
    shell(two.space, drop.format("A"))
    process(two.space, one.address, ENCRYPTED_PORT, frame(one, b"local process"))
    found["guarded answers"] = echoes_back(two, ENCRYPTED_VNI)
    found["guarded process"] = [word.decode() for word in echo.heard if word != CANARY]
    shell(two.space, drop.format("D"))
    came = f"iptables-legacy -t mangle -{{}} INPUT -p udp --dport {ENCRYPTED_PORT} -m policy --dir in --pol none -j DROP"
    shell(one.space, came.format("A"))
    found["decrypted is known as such"] = echoes_back(two, ENCRYPTED_VNI)
    shell(one.space, came.format("D"))
    goes = f"iptables-legacy -t mangle -{{}} OUTPUT -p udp --dport {ENCRYPTED_PORT} -m policy --dir out --pol none -j DROP"
    shell(one.space, goes.format("A"))
    found["to be encrypted is known as such"] = echoes_back(two, ENCRYPTED_VNI)
    shell(one.space, "ip xfrm policy flush")
    tap.take()
    found["without policies"] = echoes_back(one, ENCRYPTED_VNI, CANARY, 0.3)
    found["without policies, on the wire"] = tap.take()["canaries"]
    await one.cipher.apply(one.table(1, 2, 3, sending=2))
    found["repaired"] = echoes_back(one, ENCRYPTED_VNI)
    shell(one.space, goes.format("D"))
    return found


async def drift(one: Node, two: Node, tap: Tap) -> dict[str, Any]:
    """Check that external changes to the IPsec state are detected and repaired."""
    found: dict[str, Any] = {}
    table = one.table(7, 8, 9, sending=8)
    spi = "$(ip xfrm state list src {0} | grep -o 'spi 0x[0-9a-f]*' | head -1)"
    deeds = {
        "states flushed": "ip xfrm state flush",
        "policies flushed": "ip xfrm policy flush",
        "a state removed": f"ip xfrm state delete src {one.address} dst {one.peer} proto esp {spi.format(one.address)}",
        "a policy removed": f"ip xfrm policy delete src {one.address} dst {one.peer} proto udp dport {ENCRYPTED_PORT} dir out",
        "a block removed": f"ip xfrm policy delete src 0.0.0.0/0 dst 0.0.0.0/0 proto udp dport {ENCRYPTED_PORT} dir in",
        "a policy made optional": f"ip xfrm policy update src {one.peer} dst {one.address} proto udp dport {ENCRYPTED_PORT}"
        f" dir in priority {0x53570001} tmpl src {one.peer} dst {one.address} proto esp reqid {0x53574D50} mode transport level use",
    }  # fmt: skip
    mark = await one.cipher.apply(table)
    for name, deed in deeds.items():
        said = shell(one.space, deed)
        seen = await one.cipher.observe() != mark
        tap.take()
        await asyncio.to_thread(echoes_back, one, ENCRYPTED_VNI, CANARY, 0.2)
        transport = tap.take()
        repaired = await one.cipher.apply(table) == mark == await one.cipher.observe()
        found[name] = {"said": said, "seen": seen, "wire": transport, "repaired": repaired,
                       "answers": await asyncio.to_thread(echoes_back, one, ENCRYPTED_VNI)}  # fmt: skip
    return found


async def run_scenario(lab: Lab, found: dict[str, Any]) -> None:
    one, two = (Node(lab, number) for number in range(2))
    unauthenticated = lab.space("outsider")
    lab.plug(unauthenticated, "eth0", "under", f"{NON_MEMBER}/24")
    tap = Tap(lab.hub, port_of(lab, 0), CANARY)
    nodes = (one, two)
    found["probe"] = await one.cipher.probe()
    for node in nodes:
        await node.weave()
    echoes = {vni: [Echo(node, vni) for node in nodes] for vni in (ENCRYPTED_VNI, PLAIN_VNI)}
    ask = lambda *rest: asyncio.to_thread(echoes_back, *rest)  # noqa: E731
    found["clear"] = {"answers": await ask(one, ENCRYPTED_VNI), "wire": tap.take()}
    for node in nodes:
        await node.cipher.apply(node.table())
    found["blocked"] = {
        "answers": await ask(one, ENCRYPTED_VNI, CANARY, 0.5),
        "wire": tap.take(),
        "open": await ask(one, PLAIN_VNI),
    }
    tap.take()
    marks = [await node.cipher.apply(node.table(1, 2, 3, sending=2)) for node in nodes]
    found["marks"] = [await node.cipher.observe() == mark for node, mark in zip(nodes, marks, strict=True)]
    found["sealed"] = {
        "answers": await ask(one, ENCRYPTED_VNI) and await ask(two, ENCRYPTED_VNI),
        "wire": tap.take(),
    }
    found["largest"] = {
        "fits": await ask(one, ENCRYPTED_VNI, CANARY.ljust(MTU - 28, b"x")),
        "too large": await ask(one, ENCRYPTED_VNI, CANARY.ljust(MTU - 27, b"x"), 0.5), "wire": tap.take(),
    }  # fmt: skip
    found["open"] = {"answers": await ask(one, PLAIN_VNI), "wire": tap.take()}
    found["attacks"] = await attacks(one, two, unauthenticated, echoes[ENCRYPTED_VNI][0], tap)
    tap.take()
    found["rotations"] = await rotations(one, two, tap)
    found["restart"] = await restart(one, ask)
    for node in nodes:
        await node.cipher.apply(node.table(7, 8, 9, sending=8))
    found["meddling"] = await drift(one, two, tap)
    found["alone"] = await rotation_skew(one, two, ask)
    found["collision"] = await collision(one, two, ask)
    found["deaths"] = await crashes(one, two, ask, tap)
    found["cleared"] = await cleared(one)


ADMIN = f"""
ip xfrm state add src 10.1.1.1 dst 10.1.1.2 proto esp spi 9 aead 'rfc4106(gcm(aes))' 0x{"11" * 20} 128
ip xfrm policy add src 10.1.1.1 dst 10.1.1.2 dir out tmpl src 10.1.1.1 dst 10.1.1.2 proto esp
"""


async def cleared(one: Node) -> dict[str, Any]:
    """Check that `clear` removes all of swarmpy's IPsec state and none of the administrator's."""
    look = "ip xfrm state; ip xfrm policy"
    await one.cipher.clear()
    nothing = shell(one.space, look)
    said = shell(one.space, ADMIN)
    theirs = shell(one.space, look)
    await one.cipher.apply(one.table(8, 9, 10, sending=9))
    both = shell(one.space, look)
    await one.cipher.clear()
    await one.cipher.clear()
    return {"nothing": nothing, "said": said, "theirs": "10.1.1.1" in theirs, "both": len(both) > len(theirs),
            "left": shell(one.space, look) == theirs, "mark": await one.cipher.observe()}  # fmt: skip


async def restart(one: Node, ask: Callable[..., Any]) -> dict[str, Any]:
    """Check that a restarted agent without keys leaves the installed ones in place."""
    new = KernelIpsec(one.space)
    held = await one.cipher.observe()
    mark = await new.apply(one.table())
    return {"same": mark == held == await new.observe(), "answers": await ask(one, ENCRYPTED_VNI)}


async def collision(one: Node, two: Node, ask: Callable[..., Any]) -> dict[str, Any]:
    """Give two peers the same SPI toward the first node, for every key."""
    derived, target = ipsec._derive_association, socket.inet_aton(one.address)

    def clashing(secret: bytes, source: bytes, to: bytes) -> ipsec.Association:
        made = derived(secret, source, to)
        return made._replace(spi=b"\x7f" + secret[:3]) if to == target else made

    ipsec._derive_association = clashing
    try:
        for node in (two, one):
            table = replace(node.table(8, 9, 10, sending=9), peers=(node.peer, NON_MEMBER))
            mark = await node.cipher.apply(table)
        return {"answers": await ask(one, ENCRYPTED_VNI), "at rest": await one.cipher.observe() == mark}
    finally:
        ipsec._derive_association = derived


async def crashes(one: Node, two: Node, ask: Callable[..., Any], tap: Tap) -> dict[str, Any]:
    """Crash the agent before each call that creates, changes or clears state, then repair or clear with a new
    one.

    Large tables are sent to the kernel in batches, so the batch size is set to 1 here.
    """
    former = replace(one.table(8, 9, 10, sending=9), peers=(one.peer, NON_MEMBER))
    wanted = one.table(9, 10, 11, sending=10)
    await two.cipher.apply(two.table(8, 9, 10, sending=9))
    mark = await one.cipher.apply(wanted)
    found: dict[str, Any] = {}
    whole, netlink._BATCH_SIZE = netlink._BATCH_SIZE, 1
    tap.take()
    for what, start, end in (("make", None, wanted), ("change", former, wanted), ("clear", wanted, None)):
        for then in (wanted, None):
            outcomes: set[tuple[bool, ...]] = set()

            async def after(then=then, changing=what == "change", outcomes=outcomes) -> None:
                right = await KernelIpsec(one.space).observe() == mark
                served = not (changing or right) or await ask(one, ENCRYPTED_VNI)
                await apply_fresh(one, then)
                held = await KernelIpsec(one.space).observe()
                outcomes.add((served, held == mark and await ask(one, ENCRYPTED_VNI) if then else held == ""))

            steps = await crash_at_every_step(
                partial(apply_fresh, one, start), partial(apply_fresh, one, end), after
            )
            found[f"{what}, {'mend' if then else 'clear'}"] = {"steps": steps, "outcomes": sorted(outcomes)}
    netlink._BATCH_SIZE = whole
    return {"found": found, "wire": tap.take()}


async def apply_fresh(node: Node, table: IpsecTable | None) -> None:
    """Apply `table` as a newly started agent, or clear everything if it is None."""
    cipher = KernelIpsec(node.space)
    await (cipher.apply(table) if table else cipher.clear())


async def rotation_skew(one: Node, two: Node, ask: Callable[..., Any]) -> dict[str, Any]:
    """Check that nodes two key rotations apart cannot communicate, but nodes one rotation apart can."""
    await two.cipher.apply(two.table(9, 10, 11, sending=10))
    apart = await ask(one, ENCRYPTED_VNI, CANARY, 0.5)
    await two.cipher.apply(replace(two.table(8, 9, 10, sending=9)))
    return {"two turns": apart, "one turn": await ask(one, ENCRYPTED_VNI)}


def port_of(lab: Lab, number: int) -> str:
    """Return the hub port of the node with index `number`, in order of connection."""
    ports = [line.split(": ")[1].split("@")[0] for line in ip(f"-n {Lab.name(lab.hub)} -o link show master under").splitlines()]  # fmt: skip
    return sorted(ports, key=lambda name: int(name[1:]))[number]


def main() -> None:
    lab = Lab()
    lab.bridge("under")
    found: dict[str, Any] = {}
    try:
        asyncio.run(run_scenario(lab, found))
    finally:
        Path("/run/out/found").write_text(json.dumps(found))
        lab.close()


if __name__ == "__main__":
    main()
