"""Creation and removal of overlay links on a simulated kernel: races, caching and failed removals."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from msgspec.structs import replace as with_

from swarmpy.agent.network import firewall
from swarmpy.agent.network.endpoints import AgentEndpointHandler
from swarmpy.agent.network.links import apply_forwarding
from swarmpy.model.network.dataplane import FirewallTable, IpsecTable, Neighbor, ObservedLink, VethPort
from swarmpy.model.network.tables import NetworkTable
from swarmpy.plan.agent.network.reconcile import UpdateForwarding
from swarmpy.ports import EndpointRequest, NetworkError, NetworkPorts
from swarmpy.sim.fakes.overlay import SimOverlay
from tests.agent.network.rig import NetworkRig, table, wait_until
from tests.agent.rig import AgentRig

REMOVED, KEPT = table("going", "10.0.1"), table("kept", "10.0.2")
VETH = VethPort("end", "kept", "02:00:00:00:00:07", 1450, "t1")


def make_tables(count: int) -> tuple[NetworkTable, ...]:
    return tuple(with_(table(f"net{item:02}", f"10.1.{item}"), vni=6000 + item) for item in range(count))


def record_calls(overlay: Any, name: str) -> list[Any]:
    """Return a list that records later calls to the method."""
    right, calls = getattr(overlay, name), []

    async def asked(*arguments: Any) -> Any:
        calls.append(arguments)
        return await right(*arguments)

    setattr(overlay, name, asked)
    return calls


def before_removal(overlay: Any, network_id: str, work: Callable[[], Awaitable[None]]) -> None:
    """Run `work` once, just before this network is removed."""
    right = overlay.remove

    async def remove(one: str) -> None:
        if one == network_id:
            overlay.remove = right
            await work()
        await right(one)

    overlay.remove = remove


def test_cache_reflects_changes_without_polling() -> None:
    old, new = (Neighbor(f"02:00:00:00:00:0{item}", "192.0.2.2", ("10.0.1.3",)) for item in (3, 9))
    seen = ObservedLink("n1", None, {old.mac: old})
    assert apply_forwarding(seen, UpdateForwarding("n1", add=(new,), remove=(old,))).neighbours == {
        new.mac: new
    }


def test_removed_network_leaves_no_lock() -> None:
    async def scenario(place: NetworkRig) -> None:
        place.take(1, REMOVED, KEPT)
        await wait_until(lambda: 1 in place.applied)
        place.take(2)
        await wait_until(lambda: 2 in place.applied)
        assert not place.worker.links._locks

    NetworkRig().run(scenario)


def test_network_readded_before_removal_is_kept() -> None:
    """A stale plan must not delete the interface of a container that has just joined."""

    async def scenario(place: NetworkRig) -> None:
        overlay = place.worker.ports.overlay

        async def wanted_again() -> None:
            place.take(3, KEPT)
            await place.worker.ensure_network("kept")
            await overlay.add_veth(VETH)

        place.state.tasks_complete = False  # so that no veth pairs are removed
        place.take(1, REMOVED, KEPT)
        await wait_until(lambda: 1 in place.applied)
        before_removal(overlay, "going", wanted_again)
        place.take(2)
        await wait_until(lambda: 3 in place.applied)
        assert (await overlay.observe()).keys() == {"kept"}
        assert (await overlay.observe())["kept"].plugs.keys() == {"end"}

    NetworkRig().run(scenario)


def test_join_during_removal_recreates_network() -> None:
    """The join must not rely on links whose namespace is being deleted."""

    async def scenario(place: NetworkRig) -> None:
        overlay, joining = place.worker.ports.overlay, list[asyncio.Task[None]]()

        async def join() -> None:
            await place.worker.ensure_network("kept")
            await overlay.add_veth(VETH)

        async def wanted_again() -> None:
            place.take(3, KEPT)
            joining.append(asyncio.create_task(join()))
            await asyncio.sleep(0.1)

        place.state.tasks_complete = False
        place.take(1, KEPT)
        await wait_until(lambda: 1 in place.applied)
        before_removal(overlay, "kept", wanted_again)
        place.take(2)
        await wait_until(lambda: 3 in place.applied)
        await joining[0]
        assert (await overlay.observe())["kept"].plugs.keys() == {"end"}

    NetworkRig().run(scenario)


def test_network_change_does_not_poll_others() -> None:
    """A full poll per network would make a node with hundreds of them take minutes to boot."""

    async def scenario(place: NetworkRig) -> None:
        await place.worker.reconcile_now()
        looks = record_calls(place.worker.ports.overlay, "observe")
        tables = make_tables(40)
        place.take(1, *tables[:20])
        await wait_until(lambda: 1 in place.applied)
        place.take(2, *tables)
        for item in tables[20:]:  # before the reconciler reaches them
            await place.worker.ensure_network(item.id)
        await wait_until(lambda: 2 in place.applied)
        place.take(3, *tables[:3])
        await wait_until(lambda: 3 in place.applied)
        assert len(looks) < 5
        assert (await place.worker.ports.overlay.observe()).keys() == {entry.id for entry in tables[:3]}

    NetworkRig().run(scenario)


def test_changed_networks_are_polled_together() -> None:
    async def scenario(place: NetworkRig) -> None:
        tables = make_tables(20)
        place.take(1, *tables)
        await wait_until(lambda: 1 in place.applied)
        looks = record_calls(place.worker.ports.overlay, "observe")
        place.take(2, *(with_(item, mtu=1400) for item in tables))
        await wait_until(lambda: 2 in place.applied)
        assert 0 < len(looks) < 5
        seen = await place.worker.ports.overlay.observe()
        assert {item.link.mtu for item in seen.values() if item.link} == {1400}

    NetworkRig().run(scenario)


def test_failed_link_removal_keeps_firewall_and_retries() -> None:
    """The remaining links would otherwise send unencrypted traffic."""

    async def scenario(place: NetworkRig) -> None:
        overlay, rules = place.worker.ports.overlay, place.kernel.netfilter
        right = overlay.remove

        async def refuse(network_id: str) -> None:
            raise NetworkError("busy")

        place.take(1, with_(KEPT, encrypted=True))
        await wait_until(lambda: 1 in place.applied)
        overlay.remove = refuse  # type: ignore[method-assign]
        place.take(2)
        await asyncio.sleep(5)
        assert rules.firewall is not None
        assert rules.ipsec is not None
        assert 2 not in place.applied
        overlay.remove = right  # type: ignore[method-assign]
        await wait_until(lambda: 2 in place.applied)
        assert (rules.firewall or rules.ipsec) is None
        assert not place.kernel.stack.namespaces

    NetworkRig().run(scenario)


@pytest.mark.parametrize("refusals", [1, 99])
def test_leave_keeps_firewall_while_links_remain(refusals: int, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(place: NetworkRig) -> None:
        ports: NetworkPorts = place.worker.ports
        right, left = ports.overlay.clear, refusals

        async def clear() -> None:
            nonlocal left
            left -= 1
            if left >= 0:
                raise NetworkError("busy")
            await right()

        await ports.firewall.apply(FirewallTable("192.0.2.1", 4789, 4790, ()))
        await ports.ipsec.apply(IpsecTable("192.0.2.1", 4790, (), 0, ()))
        ports.overlay.clear = clear  # type: ignore[method-assign]
        await firewall.clear_dataplane(ports)
        kept = refusals > firewall.CLEAR_ATTEMPTS
        assert (place.kernel.netfilter.firewall is not None, place.kernel.netfilter.ipsec is not None) == (
            kept,
            kept,
        )
        assert ("keeping VXLAN firewall and IPsec" in caplog.text) == kept

    NetworkRig().run(scenario)


def test_delete_after_leave_does_not_search_networks() -> None:
    """Otherwise each container exit would scan all of the node's networks."""

    async def scenario(place: NetworkRig) -> None:
        tables = make_tables(10)
        place.take(1, *tables)
        await wait_until(lambda: 1 in place.applied)
        unplugged = record_calls(place.worker.ports.overlay, "remove_veth")
        plumber = AgentEndpointHandler(place.worker)
        words = {"network": "net03", "mac": VETH.mac, "addresses": "10.1.3.7/24"}
        endpoint = EndpointRequest(
            "end", {f"io.swarmpy.{key}": value for key, value in words.items()}, "/ns/t1"
        )
        for _ in range(2):
            await plumber.join(endpoint)
            await plumber.leave("end")
            await plumber.leave("end")
            assert unplugged == [("net03", "end")]
            assert not (place.worker.links.cached or {})["net03"].plugs, "known without another look"
            unplugged.clear()
        await plumber.leave("older than this agent")
        assert len(unplugged) == 10
        await plumber.leave("older than this agent")
        assert len(unplugged) == 10

    NetworkRig().run(scenario)


def test_link_listing_does_not_block_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel can block link dumps for seconds while it removes many links."""
    rig, askers = AgentRig(with_libnetwork=True), list[object]()

    def asked(self: SimOverlay, address: str) -> int:
        askers.append(asyncio.current_task())  # None in another thread, which the simulated loop emulates
        return 1400

    async def scenario() -> None:
        monkeypatch.setattr(SimOverlay, "underlay_mtu", asked)
        await rig.boot({})
        assert rig.agent.description.mtu == 1400
        await rig.wait_until(lambda: rig.leader.hellos)

    rig.run(scenario)
    assert set(askers) == {None}
