"""Conntrack on the real kernel: half-closed connections through the routing mesh, and host-mode ports."""

import socket

import pytest

from swarmpy.adapters.ipvs import fwmark_nftables
from swarmpy.adapters.linux import ip_config
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftBalancer, NftMesh, libnftables, mesh_rules
from swarmpy.model.network.dataplane import HostBinding
from swarmpy.ports import MeshPort, MeshTable, NetworkError, SandboxTable
from tests.contracts.mesh_lab import BACKENDS, build_lab, returns
from tests.contracts.netlab import Lab, flows, half_close, ip, tcp_pair, udp_socket

pytestmark = pytest.mark.root
CLOSE_WAIT = "netfilter/nf_conntrack_tcp_timeout_close_wait"


def run_without_policies(commands: str) -> None:
    if "ct timeout" in commands:
        raise NetworkError("Operation not supported")
    libnftables.run(commands)


@pytest.mark.parametrize("case", ["new", "upgraded", "no policies"])
async def test_mesh_keeps_half_closed_connection(case: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with build_lab() as lab:
        node, backend = lab.nodes[0], lab.backends[0]
        table = MeshTable(network_id="ingress", addresses=(node.own,), ports=(MeshPort("tcp", 81, 81, BACKENDS[:1]),),
                          hosts=(("tcp", 81, ""),))  # fmt: skip
        if case == "upgraded":
            with monkeypatch.context() as patch:
                patch.setattr(mesh_rules, "HOST_RULES_VERSION", 5)
                patch.setattr(mesh_rules, "render_timeout_policy", str)
                await node.mesh.apply(table, None)
        mesh = NftMesh(
            lambda _: node.ingress,
            node.space,
            run_without_policies if case == "no policies" else libnftables.run,
        )
        assert await mesh.apply(table, None) == await mesh.observe()
        await NftBalancer().apply(backend, returns(lab, BACKENDS[0]), None)
        with tcp_pair(lab.outside, node.address, 81, backend, 81) as (near, far):
            half_close(near, far)
            for space in (node.space, node.ingress, backend):
                [flow] = flows(space, "CLOSE_WAIT")
                assert int(flow[4]) > 1800, (space, flow)
        assert run_in_netns(node.space, ip_config.read_sysctl, CLOSE_WAIT) == (
            "3600" if case == "no policies" else "60"
        )


async def test_configured_timeout_is_kept() -> None:
    lab = Lab()
    try:
        assert await NftBalancer().probe()  # loads conntrack
        run_in_netns(lab.hub, ip_config.write_sysctl, CLOSE_WAIT, "30")
        await NftBalancer().apply(lab.hub, SandboxTable(), None)
        assert run_in_netns(lab.hub, ip_config.read_sysctl, CLOSE_WAIT) == "30"
    finally:
        lab.close()


def test_ipvs_rules_of_the_first_release_are_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    def write() -> None:
        marker = fwmark_nftables.NftMarker()
        marker.write("", SandboxTable(), {}, marker.read(""))

    lab = Lab()
    try:
        with monkeypatch.context() as patch:
            patch.setattr(fwmark_nftables.half_close, "RULES", ())
            run_in_netns(lab.hub, write)
        run_in_netns(lab.hub, write)
        assert fwmark_nftables.half_close.CHAIN in run_in_netns(lab.hub, libnftables.run, "list ruleset\n")
    finally:
        lab.close()


@pytest.mark.parametrize("bind", ["", "eth0", "address"])
@pytest.mark.parametrize(("outer", "inner", "prefix"), [("10.1.0.", "10.2.0.", 24), ("fd01::", "fd02::", 64)])
async def test_only_stale_flows_of_a_host_port_are_deleted(
    outer: str, inner: str, prefix: int, bind: str
) -> None:
    lab, v6 = Lab(), ":" in outer
    try:
        host, client, old, new = map(lab.space, ("host", "client", "old", "new"))
        lab.bridge("outer")
        lab.bridge("inner")
        lab.plug(host, "eth0", "outer", f"{outer}1/{prefix}")
        lab.plug(host, "eth1", "inner", f"{inner}1/{prefix}")
        lab.plug(client, "eth0", "outer", f"{outer}2/{prefix}")
        for number, space in ((2, old), (3, new)):
            lab.plug(space, "eth0", "inner", f"{inner}{number}/{prefix}")
            ip(f"-n {lab.name(space)} route add default via {inner}1")
        for name, space in (("host", host), ("old", old), ("new", new)):
            lab.server.listen(space, name, 53, family=socket.AF_INET6 if v6 else socket.AF_INET)
        run_in_netns(
            host, ip_config.write_sysctl, "ipv6/conf/all/forwarding" if v6 else "ipv4/ip_forward", "1"
        )
        mesh = NftMesh(str, host)

        def publish(ports: str, number: int) -> None:
            """Write a DNAT rule, as the Engine does."""
            dnat = f"ip6 to [{inner}{number}]:53" if v6 else f"ip to {inner}{number}:53"
            chain = (
                f'type nat hook prerouting priority -100; iifname "eth0" udp dport {{ {ports} }} dnat {dnat};'
            )
            run_in_netns(
                host, libnftables.run, f"flush ruleset\ntable inet engine {{ chain pre {{ {chain} }}\n}}\n"
            )

        async def flush(sandbox: str) -> None:
            await mesh.flush_host_ports(
                [HostBinding("udp", f"{outer}1" if bind == "address" else bind, 53, 53, sandbox)]
            )

        def receiver(sender: socket.socket) -> str:
            sender.send(b"x")
            return sender.recv(100).decode().split()[0]

        with udp_socket(client, f"{outer}1", 53) as sender, udp_socket(client, f"{outer}1", 54) as other:
            publish("54", 2)
            assert (receiver(sender), receiver(other)) == ("host", "old")
            publish("53, 54", 2)
            assert receiver(sender) == "host", "the flow is older than the port"
            await flush(old)
            assert receiver(sender) == "old"
            publish("53, 54", 3)
            await flush(old)
            assert receiver(sender) == "old", "a flow to the port's container is kept"
            await flush(new)
            assert (receiver(sender), receiver(other)) == ("new", "old")
            publish("54", 3)
            await flush("")
            assert receiver(sender) == "host"
    finally:
        lab.close()
