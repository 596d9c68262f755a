"""Containers on a bridge with an MTU of 1500, behind an uplink that silently drops packets over 1450."""

from contextlib import closing

import pytest

from swarmpy.adapters.linux.ip_config import write_sysctl
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftFirewall, balancer_rules, fingerprint, firewall, libnftables
from swarmpy.ports import FirewallTable
from tests.contracts.netlab import Lab, ip, tcp_pair

pytestmark = pytest.mark.root

TABLE = FirewallTable("192.0.2.1")
DATA = bytes(8000)


def build(lab: Lab) -> tuple[str, str, str]:
    """Return the namespaces of a node, its container and a remote host."""
    node, container, remote = map(lab.space, ("node", "container", "remote"))
    lab.bridge("uplink")
    lab.plug(node, "eth0", "uplink", "192.0.2.1/24")
    lab.plug(remote, "eth0", "uplink", "192.0.2.2/24")
    for space, command in (
        (node, "link set eth0 mtu 1450"),
        (node, "link add docker_gwbridge up type bridge"),
        (node, "address add 172.18.0.1/16 dev docker_gwbridge"),
        (node, f"link add veth0 up master docker_gwbridge type veth peer eth0 netns {lab.name(container)}"),
        (container, "address add 172.18.0.2/16 dev eth0"),
        (container, "link set eth0 up"),
        (container, "route add default via 172.18.0.1"),
        (remote, "route add 172.18.0.0/16 via 192.0.2.1"),
        (remote, "link set eth0 gso_max_segs 1"),  # a veth pair passes unsegmented packets of any size
    ):
        ip(f"-n {lab.name(space)} {command}")
    run_in_netns(node, write_sysctl, "ipv4/ip_forward", "1")
    return node, container, remote


@pytest.mark.parametrize("upgraded", [False, True])
async def test_large_transfers_pass_in_both_directions(upgraded: bool) -> None:
    with closing(Lab()) as lab:
        node, container, remote = build(lab)
        if upgraded:
            run_in_netns(node, install_rules_of_0_4_0)
        await NftFirewall(node).apply(TABLE)
        for client, address, server in ((container, "192.0.2.2", remote), (remote, "172.18.0.2", container)):
            with tcp_pair(client, address, 443, server, 443) as ends:
                for sender, receiver in (ends, reversed(ends)):
                    sender.sendall(DATA)
                    with receiver.makefile("rb") as stream:
                        assert stream.read(len(DATA)) == DATA


def install_rules_of_0_4_0() -> None:
    lines = firewall.render_rules(TABLE).splitlines(keepends=True)
    libnftables.run("".join(line for line in lines if "maxseg" not in line))
    fingerprint.write(firewall.NAME, firewall.SETS, balancer_rules.digest(TABLE), "0")
