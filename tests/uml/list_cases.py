"""Listing IPVS services while other namespaces change theirs. Run inside User-mode Linux by test_ipvs.py."""

from collections.abc import Iterator

import pytest

from swarmpy.adapters.ipvs import IpvsBalancer, kernel
from swarmpy.adapters.ipvs.diff import MARK, Command, CommandType
from swarmpy.adapters.linux.netlink import Netlink
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.ports import SandboxTable
from tests.contracts.balancer_lab import BACKENDS, balancer, lab, large_table  # noqa: F401  fixtures
from tests.contracts.netlab import Lab


async def test_list_is_complete_despite_concurrent_removals(
    balancer: IpvsBalancer,  # noqa: F811
    lab: Lab,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The kernel resumes a dump by counting the services of all namespaces."""
    elsewhere = lab.backends[BACKENDS[1]]
    some = SandboxTable(services=large_table().services[:200])
    await balancer.apply(lab.client, some, None)
    marks = run_in_netns(lab.client, kernel.list_services).keys()
    assert len(marks) == 400
    receive, part = Netlink._receive, 0

    def clear() -> None:
        kernel.execute(Command(CommandType.REMOVE_SERVICE, mark) for mark in kernel.list_services())

    def disturbed(self: Netlink) -> Iterator[tuple[int, int, int, bytes]]:
        nonlocal part
        yield from receive(self)
        part += 1
        if part == 1:
            run_in_netns(elsewhere, clear)

    monkeypatch.setattr(Netlink, "_receive", disturbed)
    for expected in ((), marks):
        part = 1
        await balancer.apply(elsewhere, some, None)
        part = 0
        found = run_in_netns(lab.client, kernel.list_services, expected).keys()
        assert (found == marks) == bool(expected)
    assert run_in_netns(lab.client, kernel.get_services, [*marks, MARK | 0x1FFFFF]).keys() == marks
