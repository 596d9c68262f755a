"""The agent's network planner: convergence, drift repair and action order."""

from copy import replace

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace as with_

from swarmpy.model.network.dataplane import DnsPath, ObservedLink, SandboxTable, VethPort, VirtualService
from swarmpy.model.network.tables import (
    IngressNode,
    NetworkTable,
    PublishedPort,
    apply_delta,
    compute_delta,
)
from swarmpy.plan.agent.network import local_tables
from swarmpy.plan.agent.network import reconcile as p
from tests.plan.agent.network_harness import ME, OTHER, Kernel, endpoint, mesh, table


def test_converges_from_empty_in_order():
    kernel = Kernel(table(endpoint(2), endpoint(3, OTHER)), mesh(endpoint(2)), sandboxes={"t2": "/ns/t2"})
    kinds = [type(action).__name__ for action in kernel.run()]
    assert kinds.index("SetFirewall") < kinds.index("EnsureLink")
    assert kinds.index("EnsureLink") < kinds.index("UpdateForwarding") < kinds.index("ProgramBalancer")
    assert kernel.state.programmed["/ns/t2"] == SandboxTable(
        services=(
            VirtualService("10.0.1.100", ("10.0.0.2",)),
            VirtualService("10.0.1.100", ("10.0.1.2", "10.0.1.3")),
        ),
        ingress_address="10.0.0.2",
        returns=kernel.state.programmed["/ns/t2"].returns,
        dns=DnsPath("10.0.1.2", "10.0.1.1"),
    )
    assert [item.number for item in kernel.state.programmed["/ns/t2"].returns] == [2, 3]
    assert kernel.state.dns_addresses == {"n1": ("10.0.1.1",)}
    assert kernel.state.links["ingress"].link.gateways == ("10.0.0.2/24",)
    assert kernel.state.links["ingress"].link.bridge_mac == "02:00:00:00:01:02"


def test_link_mtu_stays_above_existing_containers():
    """When a node with a smaller MTU joins, existing containers must not lose their large packets."""
    kernel = Kernel(table(endpoint(2)), sandboxes={"t2": "/ns/t2"})
    kernel.run()
    plug = VethPort("e2", "n1", "02:00:00:00:00:02", 1450, "t2")
    kernel.state = replace(
        kernel.state,
        links={"n1": replace(kernel.state.links["n1"], plugs={"e2": plug})},
        tables={"n1": table(endpoint(2), mtu=1350)},
        endpoints=frozenset({"e2"}),
    )
    assert kernel.run() == []
    kernel.state = replace(kernel.state, endpoints=frozenset())
    assert [type(action).__name__ for action in kernel.run()] == ["RemoveVeth", "EnsureLink"]
    assert kernel.state.links["n1"].link.mtu == 1350


def test_withdrawn_network_stays_while_container_runs():
    """A standalone container is about to register again. Without its link, it would need a restart."""
    kernel = Kernel(table(endpoint(2)), sandboxes={"t2": "/ns/t2"})
    kernel.run()
    plug = VethPort("e2", "n1", "02:00:00:00:00:02", 1450, "t2")
    links = {"n1": replace(kernel.state.links["n1"], plugs={"e2": plug})}
    for held in (None, frozenset({"e2"})):
        kernel.state = replace(kernel.state, links=links, tables={}, live_endpoints=held)
        assert kernel.run() == []
    kernel.state = replace(kernel.state, live_endpoints=frozenset())
    assert [type(action).__name__ for action in kernel.run()] == ["RemoveLink", "ServeDns", "SetFirewall"]


def test_backend_is_removed_before_its_forwarding_entry():
    kernel = Kernel(table(endpoint(2), endpoint(3, OTHER)), sandboxes={"t2": "/ns/t2"})
    kernel.run()
    kernel.state = replace(kernel.state, tables={"n1": table(endpoint(2))})
    assert [type(action).__name__ for action in kernel.run()] == ["ProgramBalancer", "UpdateForwarding"]


def test_dns_leaves_deleted_namespace_before_recreation():
    """Open sockets would keep it alive, along with the VXLAN device whose VNI the new one needs."""
    kernel = Kernel(table(endpoint(2), endpoint(3, OTHER)), sandboxes={"t2": "/ns/t2"})
    kernel.run()
    # Or it was already recreated, and is incomplete for that reason.
    for found in ({}, {"n1": ObservedLink("n1", None)}):
        kernel.state = replace(kernel.state, links=found)
        done = kernel.run()
        assert [type(item).__name__ for item in done] == [
            "ServeDns",
            "EnsureLink",
            "UpdateForwarding",
            "ServeDns",
        ]
        assert (done[0].addresses, done[3].addresses) == ((), ("10.0.1.1",))


def test_wrong_entry_is_removed_before_it_is_added():
    """Kernel updates are additive: an extra address or a second VTEP stays until it is removed."""
    kernel = Kernel(table(endpoint(2), endpoint(3, OTHER)), sandboxes={"t2": "/ns/t2"})
    kernel.run()
    links = kernel.state.links
    [(mac, right)] = links["n1"].neighbours.items()
    wrong = replace(right, vtep=right.vtep + ",10.9.9.9", addresses=(*right.addresses, "10.0.1.99"))
    kernel.state = replace(kernel.state, links={"n1": replace(links["n1"], neighbours={mac: wrong})})
    assert kernel.run() == [p.UpdateForwarding("n1", add=(right,), remove=(wrong,))]


def test_reassigned_address_is_removed_before_it_is_added():
    """The kernel keys entries by address, so removing the old owner last would delete the new entry."""
    old = endpoint(3, OTHER)
    new = with_(endpoint(4, OTHER), addresses=old.addresses)
    kernel = Kernel(table(endpoint(2), old), sandboxes={"t2": "/ns/t2"})
    kernel.run()
    kernel.state = replace(kernel.state, tables={"n1": table(endpoint(2), new)})
    [before], [after] = local_tables.neighbours(table(old), ME), local_tables.neighbours(table(new), ME)
    assert kernel.run() == [p.UpdateForwarding("n1", add=(after,), remove=(before,))]


def test_drift_is_repaired_and_unknown_veths_are_removed():
    kernel = Kernel(table(endpoint(2), endpoint(3, OTHER)), sandboxes={"t2": "/ns/t2"})
    kernel.run()
    links = kernel.state.links
    plug = VethPort("e1", "n1", "02:00:00:00:00:02", 1450, "t2")
    broken = replace(links["n1"], neighbours={}, plugs={"e1": plug, "e2": replace(plug, endpoint_id="e2")})
    kernel.state = replace(kernel.state, links={"n1": broken, "old": ObservedLink("old", None)}, programmed={},
                           endpoints=frozenset({"e1"}))  # fmt: skip
    kernel.run()
    assert kernel.state.links["n1"].neighbours
    assert set(kernel.state.links["n1"].plugs) == {"e1"}
    assert "old" not in kernel.state.links
    assert kernel.state.programmed


def test_no_cleanup_before_tables_are_complete():
    kernel = Kernel()
    kernel.state = replace(kernel.state, links={"n1": ObservedLink("n1", None)}, complete=False)
    assert kernel.run() == []


def test_sandbox_is_ready_once_programmed():
    kernel = Kernel(table(endpoint(2), endpoint(3, OTHER)), sandboxes={"t2": "/ns/t2"})
    assert p.ready_sandboxes(kernel.state) == frozenset()
    kernel.run()
    assert p.ready_sandboxes(kernel.state) == {"/ns/t2"}


def test_container_gets_routes_to_other_subnets():
    found = table(subnets=("10.0.1.0/29", "10.0.2.0/29", "fd00::/64", "fd01::/64"))
    assert local_tables.on_link_subnets(found, ["10.0.1.3/29"]) == ("10.0.2.0/29",)
    assert local_tables.on_link_subnets(found, ["10.0.2.3/29", "fd00::3/64"]) == ("10.0.1.0/29", "fd01::/64")
    assert (
        local_tables.on_link_subnets(found, [])
        == local_tables.on_link_subnets(table(), ["10.0.1.3/24"])
        == ()
    )


def test_mesh_skips_reserved_ports():
    ports = tuple(
        PublishedPort(service_id="s", protocol=protocol, published=number, target=80)
        for protocol in ("tcp", "udp") for number in (2377, 4789, 4790, 7946, 8080)
    )  # fmt: skip
    published = with_(mesh(endpoint(2)), ports=ports)
    for listening, spared in (({2377}, {("tcp", 2377)}), (set(), set())):
        found = local_tables.desired_mesh(published, ME, frozenset(listening))
        spared |= {("udp", 4789), ("udp", 4790), ("udp", 7946)}
        wanted = {(port.protocol, port.published) for port in ports} - spared
        assert {(port.protocol, port.published) for port in found.ports} == wanted
        assert {host[:2] for host in found.hosts} == wanted


def test_mesh_releases_manager_port():
    kernel = Kernel(mesh(endpoint(2)))
    kernel.run()
    assert [port.published for port in kernel.state.mesh.ports] == [8080]
    kernel.state = replace(kernel.state, reserved_ports=frozenset({8080}))
    kernel.run()
    assert kernel.state.mesh.ports == kernel.state.mesh.hosts == ()


def test_local_ports_and_snat():
    here, there = endpoint(2), endpoint(3, OTHER)
    local = local_tables.desired_mesh(mesh(here, there, source="local"), ME)
    assert local.ports[0].backends == ("10.0.0.2",)
    snat = local_tables.desired_mesh(mesh(here, there, source="snat"), ME)
    assert (snat.ports[0].backends, snat.ports[0].snat) == (("10.0.0.2", "10.0.0.3"), True)
    assert local_tables.desired_mesh(mesh(here, there), "outsider") is None


def dual_stack(found: NetworkTable, *without: str) -> NetworkTable:
    """Return the table with IPv6 added, except on the nodes in `without`."""

    def more(one):
        own = one.id if isinstance(one, IngressNode) else one.node_id
        return with_(
            one, addresses=one.addresses if own in without else (*one.addresses, f"fd00::{one.addresses[0]}")
        )

    return with_(found, nodes=tuple(map(more, found.nodes)), endpoints=tuple(map(more, found.endpoints)),
                 subnets=("10.0.0.0/24", "fd00::/64"))  # fmt: skip


def test_mesh_over_ipv6():
    found = dual_stack(mesh(endpoint(2), endpoint(3, OTHER)))
    made = local_tables.desired_mesh(found, ME)
    assert made.addresses == ("10.0.0.2", "fd00::10.0.0.2")
    assert made.ports[0].backends == ("10.0.0.2", "10.0.0.3", "fd00::10.0.0.2", "fd00::10.0.0.3")
    assert local_tables.desired_link(found, ME, "192.0.2.1").gateways == ("10.0.0.2/24", "fd00::10.0.0.2/64")
    sandbox = local_tables.SandboxTables({"ingress": found}).table("t2")
    assert (sandbox.ingress_address, sandbox.ingress_address6) == ("10.0.0.2", "fd00::10.0.0.2")
    assert [(item.address, item.address6) for item in sandbox.returns] == [
        ("10.0.0.2", "fd00::10.0.0.2"), ("10.0.0.3", "fd00::10.0.0.3"),
    ]  # fmt: skip
    local = local_tables.desired_mesh(dual_stack(mesh(endpoint(2), endpoint(3, OTHER), source="local")), ME)
    assert local.ports[0].backends == ("10.0.0.2", "fd00::10.0.0.2")


def test_node_without_ipv6_uses_ipv4():
    found = dual_stack(mesh(endpoint(2), endpoint(3, OTHER)), ME)
    assert local_tables.desired_mesh(found, ME).ports[0].backends == ("10.0.0.2", "10.0.0.3")
    assert local_tables.desired_mesh(found, OTHER).ports[0].backends == (
        "10.0.0.2",
        "10.0.0.3",
        "fd00::10.0.0.3",
    )
    mine, theirs = (local_tables.SandboxTables({"ingress": found}).table(task) for task in ("t2", "t3"))
    assert (mine.ingress_address6, {item.address6 for item in mine.returns}) == ("", {""})
    assert [item.address6 for item in theirs.returns] == ["", "fd00::10.0.0.3"]


endpoints = st.lists(
    st.builds(endpoint, st.integers(2, 20), st.sampled_from([ME, OTHER]), serving=st.booleans()),
    unique_by=lambda item: item.id, max_size=8,
).map(lambda found: tuple(sorted(found, key=lambda item: item.id)))  # fmt: skip


@given(before=endpoints, after=endpoints)
@settings(max_examples=60, deadline=None)
def test_any_change_converges_and_deltas_round_trip(before, after):
    sandboxes = {item.id: f"/ns/{item.id}" for item in (*before, *after) if item.node_id == ME}
    kernel = Kernel(table(*before), mesh(*before), sandboxes=sandboxes)
    kernel.run()
    old, new = table(*before), table(*after, mtu=1400)
    assert apply_delta(old, compute_delta(old, new)) == new
    assert apply_delta(None, compute_delta(None, new)) == new
    kernel.state = replace(kernel.state, tables={"n1": new, "ingress": mesh(*after)})
    kernel.run()
    wanted = {neighbour.mac: neighbour for neighbour in local_tables.neighbours(new, ME)}
    assert kernel.state.links["n1"].neighbours == wanted


@given(before=endpoints, after=endpoints)
@settings(max_examples=100, deadline=None)
def test_deferring_keeps_services_reachable_and_drops_removed_backends(before, after):
    """Only additional backends of reachable services may wait, and all are eventually programmed."""
    sandboxes = {item.id: f"/ns/{item.id}" for item in (*before, *after) if item.node_id == ME}
    kernel = Kernel(table(*before), with_(mesh(*before), services=()), sandboxes=sandboxes)
    kernel.run()
    kernel.state = replace(
        kernel.state,
        tables={"n1": table(*after), "ingress": with_(mesh(*after), services=())},
        defer_additions=True,
    )
    kernel.run()
    wanted = local_tables.SandboxTables(kernel.state.tables)
    tables = {path: found for key, path in sandboxes.items() if (found := wanted.table(key)) is not None}
    assert p.ready_sandboxes(kernel.state) == tables.keys(), "no container waits for what may wait"
    for path, table_ in tables.items():
        held = {service.vip: service.backends for service in kernel.state.programmed[path].services}
        for service in table_.services:
            assert set(held[service.vip]) <= set(service.backends)
            assert bool(held[service.vip]) == bool(service.backends)
    [held], [wanted_] = (
        item.ports for item in (kernel.state.mesh, local_tables.desired_mesh(mesh(*after), ME))
    )
    assert set(held.backends) <= set(wanted_.backends)
    assert bool(held.backends) == bool(wanted_.backends)
    kernel.state = replace(kernel.state, defer_additions=False)
    kernel.run()
    assert kernel.state.mesh == local_tables.desired_mesh(mesh(*after), ME)
    assert {path: kernel.state.programmed[path] for path in tables} == tables


def test_deferrable_actions_come_last():
    one, two, fresh = endpoint(2), endpoint(3, OTHER), endpoint(4)
    kernel = Kernel(table(one), sandboxes={"t2": "/ns/t2"})
    kernel.run()
    kernel.state = replace(
        kernel.state,
        tables={"n1": table(one, two, fresh)},
        sandboxes={"t2": "/ns/t2", "t4": "/ns/t4"},
        defer_additions=True,
    )
    balanced = [item.sandbox for item in kernel.run() if isinstance(item, p.ProgramBalancer)]
    assert balanced == ["/ns/t4"], "who has a task of each service goes on with it"
    kernel.state = replace(kernel.state, tables={"n1": table(endpoint(2, serving=False), two, fresh)})
    balanced = [item.sandbox for item in kernel.run() if isinstance(item, p.ProgramBalancer)]
    assert balanced == ["/ns/t2", "/ns/t4"], "who would ask a task that goes is told at once"


def test_dns_path_is_internal_only_if_every_network_is() -> None:
    back = table(endpoint(2), endpoint(3), internal=True)
    sandboxes = local_tables.SandboxTables({"n1": back, "ingress": mesh(endpoint(3))})
    assert sandboxes.table("t2").dns.internal
    assert not sandboxes.table("t3").dns.internal


def test_dns_path_of_an_isolated_task_is_internal_on_any_network() -> None:
    isolated = with_(endpoint(3), internal=True)
    sandboxes = local_tables.SandboxTables({"n1": table(endpoint(2), isolated), "ingress": mesh(isolated)})
    assert sandboxes.table("t3").dns.internal
    assert not sandboxes.table("t2").dns.internal
