"""Contract tests shared by the real and the simulated firewall.

Simulation results are valid only if the two behave alike. Packet-level cases (fragments, spoofing,
containers, other tables) are in test_firewall.py.
"""

import asyncio
import socket
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import replace
from typing import Any, Protocol

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftFirewall, libnftables
from swarmpy.ports import Firewall, FirewallTable
from swarmpy.sim.fakes.firewall import SimFirewall, accepts_inbound, outbound_key
from swarmpy.sim.fakes.load_balancer import Netfilter
from swarmpy.sim.runtime.loop import SimLoop
from swarmpy.sim.runtime.trace import Trace
from tests.contracts.netlab import Lab
from tests.contracts.spoofer import send

PORT, ENCRYPTED_PORT, OTHER = 4789, 4790, 4000
NODE, MEMBER, NON_MEMBER = "10.99.0.1", "10.99.0.2", "10.99.0.66"
TABLE = FirewallTable(local=NODE, port=PORT, peers=(MEMBER,))


class Site(Protocol):
    """A node with the firewall, a member and a non-member."""

    def guard(self) -> Firewall: ...
    def play(self, scenario: Coroutine[Any, Any, None]) -> None: ...
    def flush(self) -> None: ...
    def admits(self, source: str, port: int) -> bool: ...
    def lets_process_speak(self, target: str, port: int) -> bool: ...


class Simulated:
    def __init__(self) -> None:
        self.loop = SimLoop()
        self.kernel = Netfilter(self.loop, "n1", "seed", Trace(self.loop.time))

    def guard(self) -> Firewall:
        return SimFirewall(self.kernel)

    def play(self, scenario: Coroutine[Any, Any, None]) -> None:
        self.loop.run(scenario)

    def flush(self) -> None:
        self.kernel.flush_firewall()

    def admits(self, source: str, port: int) -> bool:
        return accepts_inbound(self.kernel, source, port)

    def lets_process_speak(self, target: str, port: int) -> bool:
        return outbound_key(self.kernel, target, port, process=True) is not None

    def close(self) -> None:
        self.loop.close()


class Real:
    def __init__(self) -> None:
        self.lab = Lab()
        self.lab.bridge("under")
        self.spaces = {}
        for name, address in (("node", NODE), ("member", MEMBER), ("outsider", NON_MEMBER)):
            space = self.spaces[address] = self.lab.space(name)
            self.lab.plug(space, "eth0", "under", f"{address}/24")
        self.ears = {
            port: run_in_netns(self.spaces[NODE], self._ear, port) for port in (PORT, ENCRYPTED_PORT, OTHER)
        }

    @staticmethod
    def _ear(port: int) -> socket.socket:
        made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        made.bind(("", port))
        made.settimeout(10 if port == OTHER else 0)
        return made

    def guard(self) -> Firewall:
        return NftFirewall(self.spaces[NODE])

    def play(self, scenario: Coroutine[Any, Any, None]) -> None:
        loop = asyncio.new_event_loop()
        try:
            loop.run_until_complete(scenario)
        finally:
            loop.run_until_complete(loop.shutdown_default_executor())
            loop.close()

    def flush(self) -> None:
        run_in_netns(self.spaces[NODE], libnftables.run, "flush ruleset\n")

    def admits(self, source: str, port: int) -> bool:
        """Return whether a packet has arrived by the time a later sentinel to an unfiltered port does."""
        for target in (port, OTHER):
            run_in_netns(self.spaces[source], send, NODE, target, b"word")
        assert self.ears[OTHER].recv(100) == b"word"
        try:
            return self.ears[port].recv(100) == b"word"
        except BlockingIOError:
            return False

    def lets_process_speak(self, target: str, port: int) -> bool:
        return run_in_netns(self.spaces[NODE], send, target, port, b"word") == "sent"

    def close(self) -> None:
        for ear in self.ears.values():
            ear.close()
        self.lab.close()


@pytest.fixture(params=[Simulated, pytest.param(Real, marks=pytest.mark.root)])
def site(request: pytest.FixtureRequest) -> Iterator[Site]:
    made = request.param()
    try:
        yield made
    finally:
        made.close()


def run_scenario(context: Site, scenario: Callable[[Firewall], Coroutine[Any, Any, None]]) -> None:
    context.play(scenario(context.guard()))


def test_all_traffic_passes_without_firewall(site: Site) -> None:
    assert site.admits(NON_MEMBER, PORT)
    assert site.admits(NON_MEMBER, ENCRYPTED_PORT)
    assert site.lets_process_speak(MEMBER, PORT)


def test_only_members_are_admitted(site: Site) -> None:
    async def scenario(guard: Firewall) -> None:
        await guard.apply(TABLE)
        assert (site.admits(MEMBER, PORT), site.admits(NON_MEMBER, PORT)) == (True, False)
        assert site.admits(NON_MEMBER, ENCRYPTED_PORT), "no port of ours without encrypted networks"
        await guard.apply(replace(TABLE, peers=(NON_MEMBER,)))
        assert (site.admits(MEMBER, PORT), site.admits(NON_MEMBER, PORT)) == (False, True)
        await guard.apply(replace(TABLE, peers=()))
        assert (site.admits(MEMBER, PORT), site.admits(NON_MEMBER, PORT)) == (False, False)

    run_scenario(site, scenario)


def test_processes_can_send_only_to_non_members(site: Site) -> None:
    async def scenario(guard: Firewall) -> None:
        await guard.apply(replace(TABLE, sealed=ENCRYPTED_PORT))
        assert not site.lets_process_speak(MEMBER, PORT)
        assert not site.lets_process_speak(MEMBER, ENCRYPTED_PORT)
        assert not site.lets_process_speak(NODE, PORT)
        assert site.lets_process_speak(MEMBER, OTHER)
        assert site.lets_process_speak(NON_MEMBER, PORT)

    run_scenario(site, scenario)


def test_encrypted_port_drops_cleartext(site: Site) -> None:
    async def scenario(guard: Firewall) -> None:
        await guard.apply(replace(TABLE, sealed=ENCRYPTED_PORT))
        assert (site.admits(MEMBER, ENCRYPTED_PORT), site.admits(NON_MEMBER, ENCRYPTED_PORT)) == (
            False,
            False,
        )
        assert site.admits(MEMBER, PORT)

    run_scenario(site, scenario)


def test_fingerprints(site: Site) -> None:
    async def scenario(guard: Firewall) -> None:
        assert await guard.observe() == ""
        mark = await guard.apply(TABLE)
        assert mark == await guard.observe() == await guard.apply(TABLE) != ""
        assert await site.guard().observe() == mark, "a restarted agent recognizes its rules"
        other = await guard.apply(replace(TABLE, peers=()))
        assert other == await guard.observe() != mark
        assert await guard.apply(TABLE) == mark
        site.flush()
        assert await guard.observe() == ""
        assert site.admits(NON_MEMBER, PORT)
        assert await guard.apply(TABLE) == mark == await guard.observe()
        assert not site.admits(NON_MEMBER, PORT)

    run_scenario(site, scenario)


def test_clear(site: Site) -> None:
    async def scenario(guard: Firewall) -> None:
        await guard.clear()
        await guard.apply(TABLE)
        await guard.clear()
        await guard.clear()
        assert await guard.observe() == ""
        assert site.admits(NON_MEMBER, PORT)
        assert site.lets_process_speak(MEMBER, PORT)

    run_scenario(site, scenario)
