"""A node's probes of its tunnel's paths, and its choice of endpoints."""

import pytest
from msgspec.structs import replace

from swarmpy.features.wireguard.plan import endpoints as p
from swarmpy.model.network.tunnels import TunnelConfig, TunnelPeer, WireGuard

LAN, PUBLIC, NEW = "192.168.1.6:51820", "203.0.113.9:4000", "203.0.113.77:4000"
PEER = TunnelPeer(
    node_id="w2", public_key="k", address="198.19.0.2", probe_address="198.19.8.2", candidates=(LAN, PUBLIC)
)


def run(path, rounds, working=(), *, peer=PEER, mtu=1420, ceiling=1420):
    """Run rounds in which only the `working` endpoints answer."""
    for _ in range(rounds):
        sent = p.echoes(path, peer, ceiling)
        replies = {echo: 0.01 for echo in sent if path.endpoint in working and echo.size <= mtu}
        path = p.after_round(path, peer, replies, ceiling)
        path = p.with_next_endpoint(p.with_observed(path, path.endpoint), peer)
    return path


def test_candidates_are_tried_in_turn_and_a_working_one_is_kept():
    path = p.new_path(PEER, "")
    assert p.peer_report(run(path, p.LOST_AFTER - 1), PEER) is None
    assert [run(path, turns * p.ENDPOINT_ROUNDS).endpoint for turns in range(3)] == [LAN, PUBLIC, LAN]
    assert p.peer_report(run(path, 100, {PUBLIC}), PEER).endpoint == PUBLIC
    assert run(path, 100, {LAN, PUBLIC}).endpoint == LAN


def test_a_learned_endpoint_is_kept_and_tried_again_after_an_outage():
    path = run(p.with_observed(p.new_path(PEER, ""), NEW), 100, {NEW})
    assert (path.endpoint, path.direct.up) == (NEW, True)
    assert run(run(path, 10), 20, {NEW}).direct.up


def test_a_changed_public_endpoint_is_tried_as_soon_as_the_path_is_lost():
    path, moved = run(p.new_path(PEER, PUBLIC), 5, {PUBLIC}), replace(PEER, candidates=(LAN, NEW))
    assert run(path, p.LOST_AFTER, peer=moved).endpoint == NEW


def test_brief_loss_changes_nothing_and_a_lost_path_returns_slowly():
    path = run(p.new_path(PEER, ""), 5, {LAN})
    assert p.peer_report(run(path, p.LOST_AFTER - 1), PEER) == p.peer_report(path, PEER)
    lost = run(path, p.LOST_AFTER)
    assert [run(lost, rounds, {LAN}).direct.up for rounds in range(4)] == [False, False, False, True]


@pytest.mark.parametrize(
    ("link", "mtu", "found"),
    [(0, 9000, 1420), (9000, 9000, 1420), (1280, 1420, 1200), (1500, 1419, 1408), (1500, 600, 592)],
)
def test_the_mtu_is_found_and_rises_again(link, mtu, found):
    path = run(p.new_path(PEER, ""), 12, {LAN}, mtu=mtu, ceiling=p.mtu_ceiling(link))
    assert path.mtu.result == found
    assert run(path, p.MTU_RECHECK_ROUNDS + 2, {LAN}).mtu.result == 1420


def test_one_end_waits_with_a_new_key():
    peer = replace(PEER, goes_first=True)
    config = TunnelConfig(
        settings=WireGuard(subnet="198.19.0.0/20"), address="198.19.0.1", probe_address="198.19.8.1",
        data_path_port=4789, public_key="own", peers=(peer,),
    )  # fmt: skip
    path = p.with_keys(p.Path(), peer, "own", 10)
    assert [len(p.device_peers(config, {"w2": path}, now)) for now in (10, 11)] == [0, 1]
    assert p.with_keys(path, peer, "own", 20) == path
    assert p.with_keys(path, peer, "new", 20).held_until > 20
    assert p.with_keys(path, PEER, "new", 20).held_until < 20
