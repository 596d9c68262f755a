"""Many services on a fake IPVS: cost, and dumps that omit services. tests/uml uses the real IPVS."""

import errno
import struct
from collections.abc import Collection, Sequence
from typing import ClassVar, Self

import pytest

from swarmpy.adapters.ipvs import IpvsBalancer, diff, kernel
from swarmpy.adapters.ipvs.diff import CommandType, RealServer, Service
from swarmpy.adapters.ipvs.fwmark import MarkState
from swarmpy.adapters.linux import conntrack, netlink
from swarmpy.ports import NetworkError, SandboxTable, VirtualService

VIPS = ("10.50.0.2", "10.50.0.3")


def test_diff_cost_is_linear() -> None:
    """Services and servers must not be compared pairwise."""
    compared = 0

    class Number(int):
        def __eq__(self, other: object) -> bool:
            nonlocal compared
            compared += 1
            return int(self) == other

        __hash__ = int.__hash__

    class Name(str):
        __slots__ = ()

        def __eq__(self, other: object) -> bool:
            nonlocal compared
            compared += 1
            return str(self) == other

        __hash__ = str.__hash__

    wanted = {f"10.50.{item >> 8}.{item & 255}": ("10.60.0.1",) for item in range(1000)}
    numbers: dict[str, int] = {vip: Number(place) for place, vip in enumerate(wanted, 1)}
    staying, going = diff.partition_commands(diff.plan_commands({}, wanted, numbers, ""), numbers)
    assert (len(staying), going) == (4000, [])
    servers = [f"10.60.{item >> 8}.{item & 255}" for item in range(1000)]
    held = dict.fromkeys(diff.marks_of(VIPS[0], 1), Service(dict.fromkeys(servers, RealServer(1, 0))))
    assert not list(diff.plan_commands(held, {VIPS[0]: tuple(map(Name, servers))}, {VIPS[0]: 1}, ""))
    assert compared < 20_000


def listed(mark: int) -> bytes:
    """Encode a service as the kernel reports it."""
    about = netlink.attribute(5, struct.pack("=I", mark)) + netlink.string(6, "rr")
    return bytes(4) + netlink.nested(1, about + netlink.attribute(7, bytes(8)))


class IncompleteDumpNetlink:
    """A fake IPVS whose dump omits services, as the kernel's does while other namespaces change theirs."""

    held: ClassVar[dict[int, bool]] = {}
    """Services by mark; False for those omitted from the dump."""

    def __init__(self, _family: int) -> None:
        """All instances share their state."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Do nothing."""

    def dump(self, _kind: int, body: bytes) -> list[bytes]:
        return [listed(mark) for mark, told in self.held.items() if told] if body[0] == 4 else []

    def get(self, _kind: int, body: bytes, *, ignore: Collection[int] = ()) -> bytes | None:
        assert body[0] == 4
        [mark] = struct.unpack("=I", netlink.attributes(netlink.attributes(body[4:])[1])[5])
        if mark in self.held:
            return listed(mark)
        assert errno.ESRCH in ignore
        return None

    def bulk(self, messages: Sequence[netlink.Message], operation: str) -> list[NetworkError]:
        for message in messages:
            [mark] = struct.unpack("=I", netlink.attributes(netlink.attributes(message.body[4:])[1])[5])
            if message.body[0] == CommandType.ADD_SERVICE:
                if mark in self.held:
                    return [NetworkError(f"cannot {operation}: File exists")]
                self.held[mark] = True
            elif message.body[0] == CommandType.REMOVE_SERVICE:
                del self.held[mark]
        return []


class FakeMarker:
    """A fake PacketMarker with preset VIP numbers."""

    def __init__(self, numbers: dict[str, int]) -> None:
        self.numbers = numbers

    def read(self, _sandbox: str, **_options: bool) -> MarkState:
        return MarkState(self.numbers, "label")

    def label(self, _table: SandboxTable) -> str:
        return "label"

    def write(self, _sandbox: str, _table: SandboxTable, numbers: dict[str, int], _held: MarkState) -> None:
        self.numbers = numbers

    def clear(self, _sandbox: str) -> None:
        self.numbers = {}


def test_services_omitted_from_dump_are_not_added_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The kernel rejects a duplicate service, which would block updates while other containers change."""
    balancer, marks = IpvsBalancer(), FakeMarker({VIPS[0]: 1, VIPS[1]: 2})
    draining = diff.marks_of(VIPS[0], 3)[0]
    known = [mark for vip, number in marks.numbers.items() for mark in diff.marks_of(vip, number)]
    monkeypatch.setattr(
        IncompleteDumpNetlink, "held", {mark: place % 2 == 0 for place, mark in enumerate(known)}
    )
    monkeypatch.setattr(kernel, "Netlink", IncompleteDumpNetlink)
    monkeypatch.setattr(kernel, "_genl_family", lambda: 30)
    monkeypatch.setattr(kernel, "configure", lambda: None)
    monkeypatch.setattr(kernel, "has_settings", lambda: True)
    monkeypatch.setattr(kernel, "has_routing", lambda: True)
    monkeypatch.setattr(kernel, "clear_routing", lambda: None)
    monkeypatch.setattr(balancer, "_marker", lambda: marks)
    monkeypatch.setattr(conntrack, "delete_flows", lambda _choose: None)
    table = SandboxTable(services=tuple(VirtualService(vip, ()) for vip in VIPS))
    assert balancer._apply("", table) == balancer._observe("") != ""
    IncompleteDumpNetlink.held[draining] = False  # no longer marked, but has open connections
    more = SandboxTable(services=tuple(VirtualService(vip, ()) for vip in (*VIPS, "10.50.0.4")))
    assert balancer._apply("", more) == balancer._observe("")
    assert diff.without_flags(marks.numbers)["10.50.0.4"] == 4, "a number that is in use is not given away"
    balancer._clear("")
    assert IncompleteDumpNetlink.held.keys() <= {draining}
