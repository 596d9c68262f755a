"""Many services in IPVS, without an IPVS: what they cost, and a kernel that leaves some out as it lists them. On a
kernel that has it: tests/uml."""

from __future__ import annotations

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


def test_large_tables_cost_no_more_than_they_are_long() -> None:
    """Each service was compared with all others, and each server with all of its service."""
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
    """A service in the words of the kernel."""
    about = netlink.attribute(5, struct.pack("=I", mark)) + netlink.string(6, "rr")
    return bytes(4) + netlink.nested(1, about + netlink.attribute(7, bytes(8)))


class Forgetful:
    """IPVS whose list of services leaves some out: what the kernel does while other namespaces change theirs."""

    held: ClassVar[dict[int, bool]] = {}
    """By mark; False for those that the list leaves out."""

    def __init__(self, _family: int) -> None:
        """There is one for all."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Nothing is held."""

    def dump(self, _kind: int, body: bytes) -> list[bytes]:
        return [listed(mark) for mark, told in self.held.items() if told] if body[0] == 4 else []

    def get(self, _kind: int, body: bytes, *, ignore: Collection[int] = ()) -> bytes | None:
        assert body[0] == 4
        [mark] = struct.unpack("=I", netlink.attributes(netlink.attributes(body[4:])[1])[5])
        if mark in self.held:
            return listed(mark)
        assert errno.ESRCH in ignore
        return None

    def execute(self, messages: Sequence[netlink.Message], operation: str, **_: object) -> None:
        for message in messages:
            [mark] = struct.unpack("=I", netlink.attributes(netlink.attributes(message.body[4:])[1])[5])
            if message.body[0] == CommandType.ADD_SERVICE:
                if mark in self.held:
                    raise NetworkError(f"the kernel refused {operation}: File exists")
                self.held[mark] = True
            elif message.body[0] == CommandType.REMOVE_SERVICE:
                del self.held[mark]


class Marked:
    """Marks that are there, for the balancer to find."""

    def __init__(self, numbers: dict[str, int]) -> None:
        self.numbers = numbers

    def read(self, _sandbox: str) -> MarkState:
        return MarkState(self.numbers, "label")

    def label(self, _table: SandboxTable) -> str:
        return "label"

    def write(self, _sandbox: str, _table: SandboxTable, numbers: dict[str, int], _held: MarkState) -> None:
        self.numbers = numbers

    def clear(self, _sandbox: str) -> None:
        self.numbers = {}


def test_services_that_the_kernels_list_leaves_out_are_not_thought_gone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """They were added again, which the kernel refuses: no change came through while other containers changed."""
    balancer, marks = IpvsBalancer(), Marked({VIPS[0]: 1, VIPS[1]: 2})
    draining = diff.marks_of(VIPS[0], 3)[0]
    known = [mark for vip, number in marks.numbers.items() for mark in diff.marks_of(vip, number)]
    monkeypatch.setattr(Forgetful, "held", {mark: place % 2 == 0 for place, mark in enumerate(known)})
    monkeypatch.setattr(kernel, "Netlink", Forgetful)
    monkeypatch.setattr(kernel, "_genl_family", lambda: 30)
    monkeypatch.setattr(kernel, "configure", lambda: None)
    monkeypatch.setattr(kernel, "is_configured", lambda: True)
    monkeypatch.setattr(kernel, "clear_routing", lambda: None)
    monkeypatch.setattr(balancer, "_marker", lambda: marks)
    monkeypatch.setattr(conntrack, "delete_flows", lambda _choose: None)
    table = SandboxTable(services=tuple(VirtualService(vip, ()) for vip in VIPS))
    assert balancer._apply("", table) == balancer._observe("") != ""
    Forgetful.held[draining] = False  # what nobody is sent to any more, but has open connections
    more = SandboxTable(services=tuple(VirtualService(vip, ()) for vip in (*VIPS, "10.50.0.4")))
    assert balancer._apply("", more) == balancer._observe("")
    assert diff.without_flags(marks.numbers)["10.50.0.4"] == 4, "a number that is in use is not given away"
    balancer._clear("")
    assert Forgetful.held.keys() <= {draining}
