"""Local address lookup on the real kernel."""

import asyncio
import subprocess

import pytest
import uvloop

from swarmpy.adapters.linux.interfaces import has_address, source_address_for, wait_for_change
from swarmpy.adapters.linux.netns import run_in_new_netns


@pytest.mark.parametrize(
    ("address", "own"), [("127.0.0.1", True), ("192.0.2.1", False), ("::1", True), ("2001:db8::1", False)]
)
def test_has_address(address: str, own: bool) -> None:
    assert has_address(address) is own


@pytest.mark.parametrize(("host", "own"), [("127.0.0.9", "127.0.0.1"), ("::1", "::1"), ("no such name", "")])
def test_source_address_for(host: str, own: str) -> None:
    assert source_address_for(host) == own


@pytest.mark.root
@pytest.mark.parametrize(
    "change",
    [
        "link set lo down",
        "address del 10.1.2.3/32 dev lo",
        "address add fd00::7/128 dev lo",
        "route add 10.9.0.0/16 dev lo",
        "route add fd09::/64 dev lo",
        "rule add fwmark 5 lookup 5",
        "-6 rule add fwmark 5 lookup 5",
    ],
)
def test_a_wait_ends_at_a_change_and_no_sooner(change: str) -> None:
    def ip(command: str) -> None:
        subprocess.run(["ip", *command.split()], check=True)

    async def scenario() -> None:
        await asyncio.wait_for(wait_for_change(lambda: True), 10)
        for _ in range(10):  # the kernel may still be setting up the link
            waiting = asyncio.create_task(wait_for_change(lambda: False))
            await asyncio.wait([waiting], timeout=0.05)
            if not waiting.done():
                break
        assert not waiting.done()
        ip(change)
        await asyncio.wait_for(waiting, 10)

    def inside() -> None:
        ip("address add 10.1.2.3/32 dev lo")
        ip("link set lo up")
        uvloop.run(scenario())

    run_in_new_netns(inside)
