"""The firewall of replicated volumes, between network namespaces."""

import socket
from contextlib import closing

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import libnftables
from swarmpy.features.replication.adapter import firewall
from swarmpy.model.drbd import Link
from tests.contracts.netlab import Lab, ip

pytestmark = pytest.mark.root

TABLE = "replicas"
PORT = 11000


def connects(space: str, address: str, *, expected: bool) -> bool:
    try:
        run_in_netns(space, socket.create_connection, (address, PORT), 30 if expected else 0.2).close()
    except TimeoutError:
        return False
    return True


def listen(space: str) -> socket.socket:
    return run_in_netns(
        space, lambda: socket.create_server(("", PORT), family=socket.AF_INET6, dualstack_ipv6=True)
    )


@pytest.mark.parametrize(("prefix", "length"), [("10.9.0.", 24), ("fd09::", 64)])
def test_only_the_peer_reaches_the_port_and_drift_is_repaired(prefix, length):
    with closing(Lab()) as lab:
        lab.bridge("lan")
        node, peer, other = spaces = [lab.space(name) for name in ("node", "peer", "other")]
        for number, space in enumerate(spaces, 1):
            lab.plug(space, "eth0", "lan", f"{prefix}{number}/{length}")
        link = Link(local=f"{prefix}1", peer=f"{prefix}2", port=PORT, secret="secret")
        with listen(node):
            for _ in range(2):
                assert connects(other, link.local, expected=True)
                run_in_netns(node, firewall.ensure, TABLE, [link])
                assert connects(peer, link.local, expected=True)
                assert not connects(other, link.local, expected=False)
                run_in_netns(node, libnftables.run, f"flush table inet {TABLE}\n")
        run_in_netns(node, firewall.ensure, TABLE, [])
        assert run_in_netns(node, libnftables.run, "list tables\n") == ""


def test_a_container_does_not_reach_the_peer_as_its_node():
    with closing(Lab()) as lab:
        node, peer, container = (lab.space(name) for name in ("node", "peer", "container"))
        for bridge, prefix, neighbour in (("lan", "10.9.0.", peer), ("docker", "172.17.0.", container)):
            lab.bridge(bridge)
            lab.plug(node, bridge, bridge, f"{prefix}1/24")
            lab.plug(neighbour, "eth0", bridge, f"{prefix}2/24")
            ip(f"-n {lab.name(neighbour)} route add default via {prefix}1")
        ip(f"netns exec {lab.name(node)} sysctl -w net.ipv4.ip_forward=1")
        link = Link(local="10.9.0.1", peer="10.9.0.2", port=PORT, secret="secret")
        with listen(peer):
            assert connects(container, link.peer, expected=True)
            run_in_netns(node, firewall.ensure, TABLE, [link])
            assert not connects(container, link.peer, expected=False)
            assert connects(node, link.peer, expected=True)
