"""The netlink codec and the pyroute2 wrapper. Kernel tests run in a temporary network namespace."""

import errno
import os
import struct

import pytest

from swarmpy.adapters.linux import netlink
from swarmpy.adapters.linux.iproute import iproute
from swarmpy.adapters.linux.netlink import Message, Netlink, NetlinkError
from swarmpy.adapters.linux.netns import run_in_new_netns
from swarmpy.adapters.overlay import links
from swarmpy.ports import NetworkError

RTM_NEWLINK, RTM_GETLINK = 16, 18
MISSING_INDEX = 9999


def test_attributes_round_trip() -> None:
    data = netlink.nested(1, netlink.string(2, "abcde"), netlink.u32(3, 7))
    children = netlink.attributes(netlink.attributes(b"head" + data, 4)[1])
    assert netlink.read_string(children[2]) == "abcde"
    assert netlink.read_uint(children[3]) == 7
    assert netlink.read_uint(children.get(4)) == 0


def test_decoding_stops_at_an_invalid_length() -> None:
    assert netlink.attributes(netlink.u32(1, 0) + bytes(8)) == {1: bytes(4)}
    assert list(netlink.iter_messages(bytes(32))) == []


@pytest.mark.root
def test_bulk_continues_after_errors_and_across_batches() -> None:
    def run() -> None:
        messages = [links.add_address(MISSING_INDEX if n % 2 else 1, f"10.0.{n // 250}.{n % 250}/32")
                    for n in range(450)]  # fmt: skip
        with Netlink() as kernel:
            assert [error.errno for error in kernel.bulk(messages)] == [errno.ENODEV] * 225
            assert len(links.addresses(kernel)) == 225

    run_in_new_netns(run)


@pytest.mark.root
def test_raw_and_pyroute2_requests_fail_alike() -> None:
    request = struct.pack("=BxHiII", 0, 0, MISSING_INDEX, 0, 0)

    def raw(ignore: tuple[int, ...]) -> None:
        with Netlink() as kernel:
            assert kernel.get(RTM_GETLINK, request, ignore=(errno.ENODEV,)) is None
            kernel.execute([Message(RTM_NEWLINK, 0, request)], "change a link", ignore=ignore)

    def wrapped(ignore: tuple[int, ...]) -> None:
        with iproute("change a link", ignore=ignore) as ip:
            ip.link("set", index=MISSING_INDEX, state="up")

    descriptors = len(os.listdir("/proc/self/fd"))
    for change in (raw, wrapped):
        run_in_new_netns(change, (errno.ENODEV,))
        with pytest.raises(NetlinkError, match="cannot change a link: No such device") as raised:
            run_in_new_netns(change, (errno.EEXIST,))
        assert isinstance(raised.value, NetworkError)
        assert raised.value.errno == errno.ENODEV
    assert len(os.listdir("/proc/self/fd")) <= descriptors


@pytest.mark.root
def test_errors_include_the_extended_ack_message() -> None:
    def run() -> None:
        with Netlink() as kernel:
            kernel.execute([links.add_address(1, "10.0.0.1/32"), links.delete_address(1, "10.0.0.2/32")])

    with pytest.raises(NetlinkError, match=r"\(.*Address not found\)"):
        run_in_new_netns(run)
