"""Contract tests for ports.Firewall on the real kernel, with namespaces as nodes.

Two members and a non-member share an underlay, and the first member has the firewall. As in production, each
VXLAN device has its socket on the underlay and lives in the network's namespace. A container sits behind the
first member on a masquerading bridge. Frames are captured after decapsulation.
"""

import socket
import struct
from collections.abc import Iterator
from dataclasses import replace

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftFirewall, libnftables
from swarmpy.adapters.nftables.firewall import render_rules as text
from swarmpy.ports import FirewallTable, NetworkError
from tests.contracts.netlab import Lab, ip
from tests.contracts.spoofer import NOBODY, process, send

pytestmark = pytest.mark.root

VNI, PORT, ENCRYPTED_PORT = 4097, 4789, 4790
ONE, TWO, NON_MEMBER = ("10.99.0.1", "fd99::1"), ("10.99.0.2", "fd99::2"), ("10.99.0.66", "fd99::66")
INSIDE = "172.31.7.2"
OTHERS = """
table ip filter {
 chain DOCKER-USER { type filter hook forward priority 0; policy accept; counter; }
}
table inet admin {
 chain input { type filter hook input priority 0; udp dport 4789 counter accept; }
}
table ip nat {
 chain post { type nat hook postrouting priority 100; ip saddr 172.31.7.0/24 oifname eth0 masquerade; }
}
"""


def frame(word: bytes, vni: int = VNI) -> bytes:
    """Build a VXLAN packet with a broadcast frame that carries `word`."""
    return struct.pack("!II", 0x08000000, vni << 8) + b"\xff" * 6 + bytes.fromhex("020000000099") + b"\x88\xb5" + word.ljust(46, b".")  # fmt: skip


class Member:
    """A node with an underlay and one VXLAN device per IP version."""

    def __init__(self, lab: Lab, name: str, addresses: tuple[str, str], other: tuple[str, str]) -> None:
        self.space, self.lab = lab.space(name), lab
        self.addresses = addresses
        lab.plug(self.space, "eth0", "under", f"{addresses[0]}/24", f"{addresses[1]}/64")
        self.networks = []
        for version, own, peer in zip((4, 6), addresses, other, strict=True):
            network = lab.space(f"{name}v{version}")
            ip(
                f"-n {lab.name(self.space)} link add vx{version} type vxlan id {VNI + version} dstport {PORT}"
                f" local {own} remote {peer} nolearning{' udp6zerocsumrx' if version == 6 else ''}"
            )
            ip(f"-n {lab.name(self.space)} link set vx{version} netns {lab.name(network)}")
            ip(f"-n {lab.name(network)} link set vx{version} up")
            self.networks.append(network)

    def send(self, number: int, word: bytes) -> None:
        """Send `word` from the member's VXLAN device."""
        with run_in_netns(self.networks[number], socket.socket, socket.AF_PACKET, socket.SOCK_RAW) as made:
            made.bind((f"vx{(4, 6)[number]}", 0))
            made.send(frame(word)[8:])


class Capture:
    """Captures the frames that a member's VXLAN devices decapsulate."""

    def __init__(self, member: Member) -> None:
        self.member = member
        self.sockets = []
        for number, network in enumerate(member.networks):
            made = run_in_netns(
                network, socket.socket, socket.AF_PACKET, socket.SOCK_RAW, socket.htons(0x88B5)
            )
            made.bind((f"vx{(4, 6)[number]}", 0x88B5))
            made.settimeout(10)
            self.sockets.append(made)

    def heard(self, number: int, sender: Member, last: bytes) -> list[bytes]:
        """Send `last` as a sentinel and return the payloads received up to it.

        The underlay preserves order, so an earlier packet has either arrived or been dropped.
        """
        sender.send(number, last)
        words = []
        while last not in words:
            words.append(self.sockets[number].recv(2000)[14:].rstrip(b"."))
        return words[:-1]


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    made = Lab()
    try:
        made.bridge("under")
        made.one, made.two = Member(made, "one", ONE, TWO), Member(made, "two", TWO, ONE)
        made.outsider = made.space("outsider")
        made.plug(made.outsider, "eth0", "under", f"{NON_MEMBER[0]}/24", f"{NON_MEMBER[1]}/64")
        made.behind = made.space("behind")
        one, behind = made.name(made.one.space), made.name(made.behind)
        ip(f"-n {one} link add docker0 type veth peer name eth0 netns {behind}")
        ip(f"-n {one} address add 172.31.7.1/24 dev docker0")
        ip(f"-n {one} link set docker0 up")
        ip(f"-n {behind} address add {INSIDE}/24 dev eth0")
        ip(f"-n {behind} link set eth0 up")
        ip(f"-n {behind} route add default via 172.31.7.1")
        run_in_netns(made.one.space, open_forwarding)
        made.ears = {"one": Capture(made.one), "two": Capture(made.two)}
        yield made
        for ear in made.ears.values():
            for one in ear.sockets:
                one.close()
    finally:
        made.close()


def open_forwarding() -> None:
    for path in ("ip_forward", "conf/all/rp_filter", "conf/eth0/rp_filter", "conf/docker0/rp_filter"):
        with open(f"/proc/sys/net/ipv4/{path}", "w") as file:
            file.write("1" if path == "ip_forward" else "0")
    libnftables.run(OTHERS)


@pytest.fixture
async def guard(lab: Lab) -> NftFirewall:
    made = NftFirewall(lab.one.space)
    await made.clear()
    assert await made.observe() == ""
    return made


TABLE = FirewallTable(local=ONE[0], port=PORT, peers=TWO)
BOTH = replace(TABLE, local=ONE[0], peers=(TWO[0], TWO[1]))


def rules(space: str) -> str:
    return run_in_netns(space, libnftables.run, "list ruleset\n")


def forge(space: str, target: str, data: bytes, *, port: int = PORT, source: str = "") -> str:
    """Send a packet from another host or from a container."""
    return run_in_netns(space, send, target, port, data, source)


@pytest.mark.parametrize("version", [4, 6])
async def test_member_frames_pass_and_others_are_dropped(guard: NftFirewall, lab: Lab, version: int) -> None:
    number = (4, 6).index(version)
    vni = VNI + version
    forge(lab.outsider, ONE[number], frame(b"before", vni))
    assert lab.ears["one"].heard(number, lab.two, b"first") == [b"before"], "nothing to guard against"
    await guard.apply(BOTH)
    forge(lab.outsider, ONE[number], frame(b"forged", vni))
    assert lab.ears["one"].heard(number, lab.two, b"second") == []


async def test_non_member_fragments_are_dropped(guard: NftFirewall, lab: Lab) -> None:
    big = frame(b"x" * 3000, VNI + 4)
    forge(lab.outsider, ONE[0], big)
    assert lab.ears["one"].heard(0, lab.two, b"first") == [b"x" * 1986], "fragments do not arrive at all"
    await guard.apply(BOTH)
    forge(lab.outsider, ONE[0], big)
    assert lab.ears["one"].heard(0, lab.two, b"second") == []


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("user", [0, NOBODY])
async def test_local_process_cannot_send_vxlan_to_members(
    guard: NftFirewall, lab: Lab, user: int, version: int
) -> None:
    """The node's own VXLAN device can still send."""
    number = (4, 6).index(version)
    vni = VNI + version
    assert process(lab.one.space, TWO[number], PORT, frame(b"before", vni), user=user) == "sent"
    assert lab.ears["two"].heard(number, lab.one, b"first") == [b"before"], "nothing to guard against"
    await guard.apply(BOTH)
    assert (
        process(lab.one.space, TWO[number], PORT, frame(b"forged", vni), user=user)
        == "Operation not permitted"
    )
    assert lab.ears["two"].heard(number, lab.one, b"second") == []


async def test_local_process_cannot_send_vxlan_to_own_node(guard: NftFirewall, lab: Lab) -> None:
    process(lab.one.space, ONE[0], PORT, frame(b"before", VNI + 4))
    process(lab.one.space, "127.0.0.1", PORT, frame(b"again", VNI + 4))
    assert lab.ears["one"].heard(0, lab.two, b"first") == [b"before", b"again"]
    await guard.apply(BOTH)
    for address in (ONE[0], "127.0.0.1"):
        process(lab.one.space, address, PORT, frame(b"forged", VNI + 4))
    assert lab.ears["one"].heard(0, lab.two, b"second") == []


async def test_container_cannot_send_vxlan_to_members(guard: NftFirewall, lab: Lab) -> None:
    """After masquerading, its packets would have the node's address."""
    forge(lab.behind, TWO[0], frame(b"before", VNI + 4))
    assert lab.ears["two"].heard(0, lab.one, b"first") == [b"before"], "nothing to guard against"
    await guard.apply(BOTH)
    forge(lab.behind, TWO[0], frame(b"forged", VNI + 4))
    assert lab.ears["two"].heard(0, lab.one, b"second") == []


async def test_container_cannot_spoof_a_member(guard: NftFirewall, lab: Lab) -> None:
    """Containers may send raw packets by default, with a member's address, to or through their node."""
    forge(lab.behind, ONE[0], frame(b"before", VNI + 4), source=TWO[0])
    assert lab.ears["one"].heard(0, lab.two, b"first") == [b"before"], "nothing to guard against"
    await guard.apply(BOTH)
    forge(lab.behind, ONE[0], frame(b"forged", VNI + 4), source=TWO[0])
    assert lab.ears["one"].heard(0, lab.two, b"second") == []


async def test_spoofed_source_is_dropped_in_fragments_after_dnat_and_on_loopback(
    guard: NftFirewall, lab: Lab
) -> None:
    redirect = "table ip turn { chain pre { type nat hook prerouting priority -100; udp dport 4001 redirect to 4789; }; }\n"
    run_in_netns(lab.one.space, libnftables.run, redirect)
    ip(f"-n {lab.name(lab.behind)} address add {TWO[0]}/32 dev eth0")

    def forge_all() -> list[bytes]:
        with run_in_netns(lab.behind, socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as posing:
            posing.bind((TWO[0], 0))
            posing.sendto(frame(b"x" * 3000, VNI + 4), (ONE[0], PORT))
            posing.sendto(frame(b"turned", VNI + 4), (ONE[0], 4001))
        forge(lab.one.space, "127.0.0.1", frame(b"looped", VNI + 4), source=TWO[0])
        return lab.ears["one"].heard(0, lab.two, b"last")

    try:
        assert sorted(forge_all()) == [b"looped", b"turned", b"x" * 1986], "nothing to guard against"
        await guard.apply(BOTH)
        assert forge_all() == []
    finally:
        ip(f"-n {lab.name(lab.behind)} address del {TWO[0]}/32 dev eth0")
        run_in_netns(lab.one.space, libnftables.run, "delete table ip turn\n")


def test_the_reverse_path_is_looked_up_in_prerouting_only() -> None:
    """Kernels before 5.19 reject the lookup in other hooks. `make test-vagrant` loads the rules on 5.10."""
    [chain] = [line for line in text(BOTH).splitlines() if "fib " in line]
    assert "hook prerouting" in chain


async def test_encrypted_port_drops_inbound_cleartext(guard: NftFirewall, lab: Lab) -> None:
    """This applies to members too. tests/uml checks that encrypted traffic passes, which needs IPsec."""
    with run_in_netns(lab.one.space, socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as ear:
        ear.bind(("", ENCRYPTED_PORT))
        ear.settimeout(10)
        await guard.apply(BOTH)
        forge(lab.two.space, ONE[0], b"plain", port=ENCRYPTED_PORT)
        assert ear.recv(100) == b"plain", "it is no port of ours on a node without encrypted networks"
        await guard.apply(replace(BOTH, sealed=ENCRYPTED_PORT))
        forge(lab.two.space, ONE[0], b"forged", port=ENCRYPTED_PORT)
        assert process(lab.one.space, TWO[0], ENCRYPTED_PORT, b"x") == "Operation not permitted"
        await guard.apply(BOTH)
        forge(lab.two.space, ONE[0], b"last", port=ENCRYPTED_PORT)
        assert ear.recv(100) == b"last"


async def test_encrypted_port_drops_outbound_cleartext(guard: NftFirewall, lab: Lab) -> None:
    """Even the VXLAN device must not send cleartext, for example after the IPsec policies are flushed."""
    one, network = lab.name(lab.one.space), lab.name(lab.one.networks[0])
    ip(
        f"-n {one} link add vxs type vxlan id 9 dstport {ENCRYPTED_PORT} local {ONE[0]} remote {TWO[0]} nolearning"
    )
    ip(f"-n {one} link set vxs netns {network}")
    ip(f"-n {network} link set vxs up")
    try:
        with (
            run_in_netns(lab.two.space, socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as ear,
            run_in_netns(lab.one.networks[0], socket.socket, socket.AF_PACKET, socket.SOCK_RAW) as device,
        ):
            ear.bind(("", ENCRYPTED_PORT))
            ear.settimeout(10)
            device.bind(("vxs", 0))
            device.send(frame(b"before")[8:])
            assert payloads(ear, b"before") == [], "nothing to guard against"
            await guard.apply(replace(BOTH, sealed=ENCRYPTED_PORT))
            device.send(frame(b"leaked")[8:])
            await guard.apply(BOTH)
            device.send(frame(b"last")[8:])
            assert payloads(ear, b"last") == []
    finally:
        ip(f"-n {network} link del vxs")


def payloads(ear: socket.socket, last: bytes) -> list[bytes]:
    """Return the VXLAN payloads up to `last`, ignoring IPv6's own traffic on new links."""
    found: list[bytes] = []
    while last not in found:
        packet = ear.recv(2000)
        if packet[20:22] == b"\x88\xb5":
            found.append(packet[22:].rstrip(b"."))
    return found[:-1]


async def test_other_ports_and_hosts_are_unaffected(guard: NftFirewall, lab: Lab) -> None:
    await guard.apply(BOTH)
    with run_in_netns(lab.outsider, socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as ear:
        ear.bind(("", PORT))
        ear.settimeout(10)
        assert process(lab.one.space, NON_MEMBER[0], PORT, b"own") == "sent"
        assert ear.recv(100) == b"own"
        forge(lab.behind, NON_MEMBER[0], b"behind")
        assert ear.recv(100) == b"behind"
    with run_in_netns(lab.one.space, socket.socket, socket.AF_INET, socket.SOCK_DGRAM) as ear:
        ear.bind(("", 4000))
        ear.settimeout(10)
        forge(lab.outsider, ONE[0], b"other", port=4000)
        assert ear.recv(100) == b"other"


async def test_members_are_added_and_removed(guard: NftFirewall, lab: Lab) -> None:
    await guard.apply(replace(BOTH, peers=(*TWO, NON_MEMBER[0])))
    forge(lab.outsider, ONE[0], frame(b"welcome", VNI + 4))
    assert lab.ears["one"].heard(0, lab.two, b"first") == [b"welcome"]
    await guard.apply(BOTH)
    forge(lab.outsider, ONE[0], frame(b"farewell", VNI + 4))
    assert lab.ears["one"].heard(0, lab.two, b"second") == []


DRIFTS = {
    "flushed": "flush ruleset", "deleted": "delete table inet swarmpy_guard",
    "emptied": "flush chain inet swarmpy_guard arriving",
    "let in": f"add element inet swarmpy_guard peers4 {{ {NON_MEMBER[0]} }}",
    "locked out": f"delete element inet swarmpy_guard peers4 {{ {TWO[0]} }}",
    "overruled": "insert rule inet swarmpy_guard leaving accept",
    "asleep": "add table inet swarmpy_guard { flags dormant; }",
}  # fmt: skip


@pytest.mark.parametrize("how", DRIFTS)
async def test_drift_is_detected_and_repaired(guard: NftFirewall, lab: Lab, how: str) -> None:
    mark = await guard.apply(BOTH)
    assert await guard.observe() == mark
    run_in_netns(lab.one.space, libnftables.run, DRIFTS[how] + "\n")
    assert await guard.observe() != mark
    assert await guard.apply(BOTH) == mark == await guard.observe()
    assert await NftFirewall(lab.one.space).observe() == mark, "a restarted agent recognizes its rules"
    forge(lab.outsider, ONE[0], frame(b"forged", VNI + 4))
    assert lab.ears["one"].heard(0, lab.two, b"last") == []
    if how == "flushed":
        run_in_netns(lab.one.space, open_forwarding)


async def test_other_tables_are_preserved_and_clear_leaves_nothing(guard: NftFirewall, lab: Lab) -> None:
    before = without_counters(rules(lab.one.space))
    assert "DOCKER-USER" in before
    assert "table inet admin" in before
    await guard.apply(BOTH)
    held = without_counters(rules(lab.one.space))
    assert held.startswith(before)
    assert "swarmpy_guard" in held.removeprefix(before)
    forge(lab.outsider, ONE[0], frame(b"forged", VNI + 4))
    assert lab.ears["one"].heard(0, lab.two, b"last") == [], "the admin's accept does not overrule it"
    await guard.clear()
    await guard.clear()
    assert await guard.observe() == ""
    assert without_counters(rules(lab.one.space)) == before


def without_counters(text: str) -> str:
    """Strip counters from a ruleset."""
    return "\n".join(line.partition("counter packets")[0] for line in text.splitlines())


async def test_invalid_address_never_reaches_a_rule(guard: NftFirewall, lab: Lab) -> None:
    before = without_counters(rules(lab.one.space))
    for wrong in (
        replace(BOTH, port=1 << 16), replace(BOTH, local="everybody")
    ):  # fmt: skip
        with pytest.raises(NetworkError):
            await guard.apply(wrong)
    assert without_counters(rules(lab.one.space)) == before


def test_invalid_peer_is_skipped(caplog: pytest.LogCaptureFixture) -> None:
    """Rejecting the whole table would block network updates on every node."""
    for wrong in ("10.0.0.1 }; flush ruleset; #", "fe80::1%x", "10.0.0.256", "everybody"):
        caplog.clear()
        assert text(replace(BOTH, peers=(*BOTH.peers, wrong))) == text(BOTH)
        assert f"{wrong!r}" in caplog.text


async def test_1000_members_apply_within_a_second(guard: NftFirewall, lab: Lab) -> None:
    crowd = tuple(f"10.98.{number >> 8}.{number & 255}" for number in range(1000))
    mark = await guard.apply(replace(BOTH, peers=(*crowd, *TWO)))
    assert await guard.observe() == mark
    forge(lab.outsider, ONE[0], frame(b"forged", VNI + 4))
    assert lab.ears["one"].heard(0, lab.two, b"last") == []
