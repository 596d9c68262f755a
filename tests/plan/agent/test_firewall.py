"""Planning of the VXLAN firewall and IPsec: allowed peers, encryption and ordering."""

from dataclasses import replace

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace as with_

from swarmpy.model.network.dataplane import FirewallTable, IpsecKey, IpsecTable
from swarmpy.model.network.keys import NetworkKey
from swarmpy.model.network.tables import NetworkTable
from swarmpy.plan.agent.network import firewall, local_tables
from swarmpy.plan.agent.network import reconcile as p
from tests.plan.agent.network_harness import ME, OTHER, Kernel, endpoint, table

LOCAL, PEER, THIRD = "192.0.2.1", "192.0.2.2", "192.0.2.3"
KEYS = tuple(NetworkKey(number, f"{number:02x}" * 32) for number in (1, 2, 3))


def plain_table(*peers: str, **rest) -> NetworkTable:
    ends = (endpoint(2), endpoint(3, OTHER)) if PEER in peers else (endpoint(2),)
    return table(*ends, peers=tuple(sorted({LOCAL, *peers})), **rest)


def encrypted_table(*peers: str, keys: tuple[NetworkKey, ...] = KEYS, sending: int = 2) -> NetworkTable:
    return plain_table(*peers, id="n2", encrypted=True, keys=keys, sending=sending if keys else 0)


def change(kernel: Kernel, *tables: NetworkTable) -> list[p.Action]:
    kernel.state = replace(kernel.state, tables={item.id: item for item in tables})
    return kernel.run()


def test_firewall_allows_only_network_peers() -> None:
    kernel = Kernel(plain_table(PEER), plain_table(THIRD, id="n3"))
    kernel.run()
    assert kernel.state.security.firewall == FirewallTable(LOCAL, 4789, 0, (PEER, THIRD))
    assert kernel.state.security.ipsec is None


def test_encrypted_network_uses_separate_port() -> None:
    kernel = Kernel(plain_table(PEER), encrypted_table(PEER, THIRD))
    kernel.run()
    assert kernel.state.security.firewall == FirewallTable(LOCAL, 4789, 4790, (PEER, THIRD))
    assert kernel.state.links["n1"].link.port == 4789
    assert kernel.state.links["n2"].link.port == 4790
    secrets = tuple(IpsecKey(number, bytes([number]) * 32) for number in (1, 2, 3))
    assert kernel.state.security.ipsec == IpsecTable(LOCAL, 4790, (PEER, THIRD), 2, secrets)


def test_plain_port_is_protected_with_only_encrypted_networks() -> None:
    """Otherwise local processes could use that port to send as this node to peers with plain networks."""
    kernel = Kernel(with_(encrypted_table(PEER), port=5000))
    kernel.run()
    assert (kernel.state.security.firewall.port, kernel.state.security.firewall.sealed) == (5000, 5001)


def test_firewall_and_ipsec_precede_traffic() -> None:
    kinds = [type(action).__name__ for action in Kernel(encrypted_table(PEER)).run()]
    assert kinds[:2] == ["SetFirewall", "SetIpsec"]
    assert kinds.index("EnsureLink") < kinds.index("UpdateForwarding")


def test_peers_are_allowed_first_and_blocked_last() -> None:
    kernel = Kernel(plain_table(PEER))
    kernel.run()
    done = change(kernel, plain_table(THIRD))
    assert done[0] == firewall.SetFirewall(FirewallTable(LOCAL, 4789, 0, (PEER, THIRD)))
    assert done[-1] == firewall.SetFirewall(FirewallTable(LOCAL, 4789, 0, (THIRD,)))
    assert any(isinstance(action, p.UpdateForwarding) and action.remove for action in done[1:-1])


def test_last_network_removes_firewall() -> None:
    kernel = Kernel(encrypted_table(PEER))
    kernel.run()
    assert [type(action).__name__ for action in change(kernel)] == [
        "RemoveLink",
        "ServeDns",
        "SetFirewall",
        "SetIpsec",
    ]
    assert kernel.state.security == firewall.SecurityState()


def test_last_encrypted_network_removes_ipsec() -> None:
    kernel = Kernel(encrypted_table(PEER), plain_table(PEER))
    kernel.run()
    change(kernel, plain_table(PEER))
    assert kernel.state.security == firewall.SecurityState(FirewallTable(LOCAL, 4789, 0, (PEER,)))


def test_leftovers_are_removed_once_tables_are_complete() -> None:
    kernel = Kernel()
    left = firewall.SecurityState(firewall_leftover=True, ipsec_leftover=True)
    kernel.state = replace(kernel.state, security=left, complete=False)
    assert kernel.run() == []
    kernel.state = replace(kernel.state, complete=True)
    assert kernel.run() == [firewall.SetFirewall(None), firewall.SetIpsec(None)]


def test_key_rotation_changes_only_ipsec() -> None:
    kernel = Kernel(encrypted_table(PEER), plain_table(PEER))
    kernel.run()
    turned = (*KEYS[1:], NetworkKey(4, "04" * 32))
    assert [
        type(item).__name__
        for item in change(kernel, encrypted_table(PEER, keys=turned, sending=3), plain_table(PEER))
    ] == ["SetIpsec"]
    assert kernel.state.security.ipsec.sending == 3


def test_ipsec_is_required_even_without_keys() -> None:
    """After a restart without a manager, traffic with no key in the kernel is dropped, never sent in the
    clear.
    """
    kernel = Kernel(encrypted_table(PEER, keys=()))
    kernel.run()
    assert kernel.state.security.ipsec == IpsecTable(LOCAL, 4790, (PEER,))


def test_actions_blocked_by_failures() -> None:
    tables = {"n1": plain_table(PEER), "n2": encrypted_table(PEER)}
    plain, crypt = (p.EnsureLink(local_tables.desired_link(item, ME, LOCAL)) for item in tables.values())
    station = next(iter(local_tables.neighbours(tables["n1"], ME)))
    for failed, action, waits in (
        (set(), plain, False), ({"SetFirewall"}, plain, True), ({"SetIpsec"}, plain, False), ({"SetIpsec"}, crypt, True),
        ({"SetFirewall"}, p.UpdateForwarding("n1", add=(station,)), True), ({"SetFirewall"}, p.UpdateForwarding("n1", remove=(station,)), False),
        ({"SetIpsec"}, p.UpdateForwarding("n2", add=(station,)), True), ({"n1"}, plain, True), ({"n1"}, crypt, False),
        ({"SetFirewall"}, firewall.SetFirewall(None), True), ({"SetFirewall"}, p.RemoveLink("n1"), False),
        ({"ProgramBalancer a"}, p.ProgramBalancer("b", None, None), False), ({"ProgramBalancer a"}, p.ProgramBalancer("a", None, None), True),
    ):  # fmt: skip
        assert p.is_blocked(action, failed, tables) is waits, (failed, action)


def test_keys_are_not_printed() -> None:
    kernel = Kernel(encrypted_table(PEER))
    done = kernel.run()
    assert "\\x02" not in repr(done)
    assert repr(IpsecKey(7, b"word")) == "IpsecKey(number=7)"


states = st.lists(
    st.builds(
        lambda name, others, encrypted: with_(
            encrypted_table(*others) if encrypted else plain_table(*others), id=f"{name}{'e' if encrypted else ''}"
        ),
        st.sampled_from(["a", "b"]), st.sets(st.sampled_from([PEER, THIRD, "2001:db8::1"])), st.booleans(),
    ),
    max_size=3, unique_by=lambda item: item.id,
)  # fmt: skip


@given(before=states, after=states)
@settings(max_examples=80, deadline=None)
def test_wanted_peer_is_never_blocked(before: list[NetworkTable], after: list[NetworkTable]) -> None:
    kernel = Kernel(*before)
    kernel.run()
    state = kernel.state
    kernel.state = replace(state, tables={item.id: item for item in after})
    always = {peer for item in before for peer in item.peers} & {
        peer for item in after for peer in item.peers
    } - {LOCAL}
    while actions := p.plan(kernel.state):
        for action in actions:
            kernel.do(action)
            fenced = kernel.state.security
            if isinstance(action, p.EnsureLink):
                table = kernel.state.tables[action.link.network_id]
                assert set(table.peers) - {LOCAL} <= set(fenced.firewall.peers)
                assert not table.encrypted or set(table.peers) - {LOCAL} <= set(fenced.ipsec.peers)
            if fenced.firewall is not None:
                assert always <= set(fenced.firewall.peers)
    assert kernel.state.security.firewall == firewall.desired_firewall(kernel.state.tables, LOCAL)
    assert kernel.state.security.ipsec == firewall.desired_ipsec(kernel.state.tables, LOCAL)
