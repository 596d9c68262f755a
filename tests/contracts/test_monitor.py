"""ChangeMonitor: notifications for all state that the balancers depend on, and overrun handling."""

import errno
import os
import struct
import subprocess
import sys
from collections.abc import Iterator

import pytest

from swarmpy.adapters.linux import ip_config, netlink
from swarmpy.adapters.linux.netlink import Message, Netlink, attribute
from swarmpy.adapters.linux.netns import PROCESS_NETNS, run_in_netns
from swarmpy.adapters.nftables import NftBalancer, libnftables, monitor
from swarmpy.adapters.nftables.monitor import ChangeMonitor
from swarmpy.ports import SandboxTable, VirtualService
from tests.contracts.netlab import Lab, ip

pytestmark = pytest.mark.root

TABLE = SandboxTable((VirtualService("10.50.0.2", ("10.50.0.11",)),))
CHANGES = {
    "rules": lambda _: libnftables.run("add table inet other\n"),
    "a link": lambda name: ip(f"-n {name} link set lo down"),
    "an address": lambda name: ip(f"-n {name} address add 10.1.2.3/32 dev lo"),
    "an IPv6 address": lambda name: ip(f"-n {name} address add fd00::7/128 dev lo"),
    "a route": lambda name: ip(f"-n {name} route add 10.9.0.0/16 dev lo"),
    "an IPv6 route": lambda name: ip(f"-n {name} route add fd09::/64 dev lo"),
    "a routing rule": lambda name: ip(f"-n {name} rule add fwmark 5 lookup 5"),
    "an IPv6 routing rule": lambda name: ip(f"-n {name} -6 rule add fwmark 5 lookup 5"),
    "rp_filter": lambda _: ip_config.write_sysctl("ipv4/conf/lo/rp_filter", "2"),
    "forwarding": lambda _: ip_config.write_sysctl("ipv4/ip_forward", "1"),
}


@pytest.fixture
def lab() -> Iterator[Lab]:
    made = Lab()
    yield made
    made.close()


@pytest.fixture
def heard() -> Iterator[ChangeMonitor]:
    made = ChangeMonitor()
    yield made
    made.close()


@pytest.mark.parametrize("what", CHANGES)
def test_change_affects_only_its_namespace(lab: Lab, heard: ChangeMonitor, what: str) -> None:
    one, other = lab.space("one"), lab.space("other")
    before, elsewhere, home = heard.checkpoint(one), heard.checkpoint(other), heard.checkpoint(PROCESS_NETNS)
    assert before is not None
    assert elsewhere is not None
    assert home is not None
    assert heard.is_unchanged(before)
    run_in_netns(one, CHANGES[what], lab.name(one))
    assert not heard.is_unchanged(before)
    assert heard.is_unchanged(elsewhere)
    now = heard.checkpoint(one)
    assert now is not None
    assert heard.is_unchanged(now)


def test_changes_in_own_namespace_are_detected() -> None:
    """Runs a subprocess in a new namespace, to leave the host's untouched."""
    work = """
from swarmpy.adapters.linux.netns import PROCESS_NETNS, run_in_netns
from swarmpy.adapters.nftables import libnftables
from swarmpy.adapters.nftables.monitor import ChangeMonitor
monitor = ChangeMonitor()
before = monitor.checkpoint(PROCESS_NETNS)
assert monitor.is_unchanged(before)
run_in_netns(PROCESS_NETNS, libnftables.run, "add table inet other\\n")
assert not monitor.is_unchanged(before)
assert monitor.is_unchanged(monitor.checkpoint(PROCESS_NETNS))
monitor.close()
"""
    subprocess.run(["unshare", "--net", sys.executable, "-c", work], check=True)


def test_new_namespace_at_same_path_counts_as_changed(lab: Lab, heard: ChangeMonitor) -> None:
    one = lab.space("one")
    before = heard.checkpoint(one)
    assert before is not None
    ip(f"netns del {lab.name(one)}")
    assert not heard.is_unchanged(before)
    ip(f"netns add {lab.name(one)}")
    assert not heard.is_unchanged(before)


def test_overrun_invalidates_all_checkpoints(lab: Lab, heard: ChangeMonitor) -> None:
    one, other = lab.space("one"), lab.space("other")
    before = heard.checkpoint(other)
    assert before is not None
    assert heard.checkpoint(one) is not None  # only namespaces with an ID send notifications

    def many() -> None:
        head = struct.pack("=BBBBI", 2, 32, 0, 0, 1)
        added = [Message(20, netlink.CREATE, head + attribute(2, struct.pack("!I", 0x0A000000 + number)))
                 for number in range(5000)]  # fmt: skip
        with Netlink(netlink.ROUTE) as kernel:
            kernel.execute(added, "addresses")

    run_in_netns(one, many)
    assert not heard.is_unchanged(before)
    now = heard.checkpoint(other)
    assert now is not None
    assert heard.is_unchanged(now)


def test_read_error_invalidates_all_checkpoints(lab: Lab, heard: ChangeMonitor) -> None:
    """Nothing is raised: the caller polls instead, and the next checkpoint resubscribes."""
    before = heard.checkpoint(lab.space("one"))
    assert before is not None
    assert heard._sockets
    for ear in heard._sockets:
        os.dup2(os.open("/proc/self/mem", os.O_RDONLY), ear.fileno())  # fails with ENOTSOCK from now on
    assert not heard.is_unchanged(before)
    now = heard.checkpoint(before.path)
    assert now is not None
    assert heard.is_unchanged(now)
    assert not heard.is_unchanged(before)
    run_in_netns(before.path, CHANGES["a link"], lab.name(before.path))
    assert not heard.is_unchanged(now)


@pytest.mark.parametrize("lasts", [False, True])
def test_transient_error_does_not_disable_monitoring(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, lasts: bool
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.ENOPROTOOPT if lasts else errno.EMFILE, "refused")

    one, made = lab.space("one"), ChangeMonitor()
    with monkeypatch.context() as patched:
        patched.setattr(monitor, "_subscribe", refuse)
        assert made.checkpoint(one) is None
    now = made.checkpoint(one)
    assert (now is None) == lasts
    made.close()


async def test_unchanged_sandbox_is_not_entered(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    one, balancer = lab.space("one"), NftBalancer()
    held = await balancer.apply(one, TABLE, None)
    assert await balancer.observe(one) == held
    monkeypatch.setattr(balancer, "_observe", lambda _: "entered")
    assert await balancer.observe(one) == held
    run_in_netns(one, libnftables.run, "flush table inet swarmpy\n")
    assert await balancer.observe(one) == "entered"


async def test_falls_back_to_polling_without_notifications(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError("no such option")

    monkeypatch.setattr(monitor, "_subscribe", refuse)
    deaf = ChangeMonitor()
    monkeypatch.setattr(monitor, "shared_monitor", lambda: deaf)
    one, balancer = lab.space("one"), NftBalancer()
    held = await balancer.apply(one, TABLE, None)
    for _ in range(2):
        assert await balancer.observe(one) == held
    assert deaf.checkpoint(one) is None
    run_in_netns(one, libnftables.run, "flush table inet swarmpy\n")
    assert await balancer.observe(one) == ""


def test_the_self_test_of_every_node_does_not_load_pyroute2() -> None:
    script = (
        "import sys; from swarmpy.adapters.nftables import monitor; "
        "print(len(monitor._open_sockets()), 'pyroute2' in sys.modules)"
    )
    assert subprocess.check_output([sys.executable, "-c", script], text=True) == "2 False\n"
