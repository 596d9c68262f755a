"""The data path address, from the flags of init and join to the cluster state, on simulated nodes."""

import asyncio
from ipaddress import ip_network
from typing import Any

import pytest

from swarmpy.adapters.clock import SystemClock, SystemEntropy
from swarmpy.model.errors import ClusterError, InvalidArgument
from swarmpy.node import addresses, bootstrap
from swarmpy.node.dependencies import Interface
from swarmpy.node.node import Node
from swarmpy.ports import InitRequest, JoinRequest
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.runs import quiet_logs
from swarmpy.sim.scenarios.cluster import ClusterScenario
from swarmpy.state.cluster_state import ClusterState

DATA_PATH_ADDRESSES = {"m1": "eth0", "m2": "10.99.0.2", "w1": ""}
"""Each host's --data-path-addr."""


RESERVED_PORTS: dict[str, frozenset[int]] = {}
"""The ports that each node's routing mesh reserves for its manager, once the cluster has formed."""


class DataPathScenario(ClusterScenario):
    """A scenario that only forms a cluster with explicit data path addresses."""

    async def _init_or_join(self, machine: SimMachine, node: Node) -> None:
        first = self.sim.machines["m1"]
        if machine is first:
            await node.init(InitRequest(
                listen_address=machine.address, advertise_address=machine.address, data_path_address=DATA_PATH_ADDRESSES["m1"],
                data_path_port=5000, address_pools=("10.64.7.7/12", "192.168.0.0/20"), subnet_size=26,
            ))  # fmt: skip
            return
        while node.view().state != "active":
            request = JoinRequest(
                (first.address,), self.tokens[machine.role], listen_address=machine.address,
                advertise_address=machine.address, data_path_address=DATA_PATH_ADDRESSES[machine.name],
            )  # fmt: skip
            try:
                await node.join(request)
            except ClusterError:
                await asyncio.sleep(0.5)

    async def main(self) -> None:
        await self.form()
        state = self.leader_state()
        assert state is not None
        self.seen = state
        for box in self.sim.machines.values():
            member: Any = getattr(box.program_state["node"], "_member", None)
            RESERVED_PORTS[box.name] = member._agent._reconciler.reserved_ports


@pytest.fixture(scope="module")
def world() -> ClusterState:
    cluster = DataPathScenario(3, managers=2, workers=1, clients=0, faults=[])
    with quiet_logs():
        outcome = cluster.run()
    assert outcome.violation is None, outcome.violation
    return cluster.seen


def test_data_addresses_of_init_and_join(world: ClusterState) -> None:
    found = {node.status.address: (node.data_address, node.vtep) for node in world.nodes}
    assert found == {
        "192.168.0.1": ("192.168.0.1", "192.168.0.1"),  # the interface name resolved to its address
        "192.168.0.2": ("10.99.0.2", "10.99.0.2"),
        "192.168.1.1": ("", "192.168.1.1"),
    }


def test_every_node_reports_listen_port(world: ClusterState) -> None:
    assert {node.listen_port for node in world.nodes} == {2377}
    assert {"m1": {2377}, "m2": {2377}, "w1": frozenset()} == RESERVED_PORTS


def test_pools_size_and_port_of_init(world: ClusterState) -> None:
    assert world.cluster is not None
    assert world.cluster.address_pools == ("10.64.0.0/12", "192.168.0.0/20")
    assert (world.cluster.subnet_size, world.cluster.data_path_port) == (26, 5000)
    ingress = world.ingress_network()
    assert ingress is not None
    subnets = [subnet.subnet for subnet in ingress.subnets]
    assert subnets[0] == "10.64.0.0/26"
    assert [ip_network(subnet).version for subnet in subnets] == [4, 6]  # the ingress network is dual-stack


@pytest.mark.parametrize(
    ("wish", "sentence"),
    [
        ({"data_path_port": 1023}, "data path port must be between 1024 and 49151"),
        ({"data_path_port": 49152}, "data path port must be between 1024 and 49151"),
        (
            {"data_path_port": 7946},
            "data path port 7946 conflicts with node probes on UDP port 7946",
        ),
        ({"data_path_port": 7945}, "encrypted networks also use the data path port"),
        ({"subnet_size": 30}, "invalid subnet size 30"),
        ({"address_pools": ("192.168.0.0/25",)}, "smaller than one subnet of mask length 24"),
        ({"address_pools": ("10.0.0.0/8", "10.1.0.0/16")}, "address pool 10.1.0.0/16 overlaps 10.0.0.0/8"),
        ({"subnet_size": 7}, "invalid address pool 10.0.0.0/8: it is smaller than one subnet"),
    ],
)
def test_invalid_init_request_is_rejected(wish: dict[str, Any], sentence: str) -> None:
    with pytest.raises(InvalidArgument) as refused:
        bootstrap.cluster(SystemClock(), SystemEntropy(), InitRequest(**wish))
    assert sentence in refused.value.message


INTERFACES = (
    Interface("eth0", "192.0.2.1"),
    Interface("eth1", "198.51.100.1"),
    Interface("eth1", "2001:db8::1"),
)


@pytest.mark.parametrize(
    ("text", "address"),
    [("", ""), ("eth1", "198.51.100.1"), ("203.0.113.9", "203.0.113.9"), ("2001:db8::2", "2001:db8::2")],
)
def test_valid_data_path_addresses(text: str, address: str) -> None:
    assert addresses.resolve_data_path(text, lambda: INTERFACES) == address


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("eth9", "'eth9' is neither an IP address nor a local network interface"),
        ("192.0.2.1:4789", "(without a port number)"),
        ("eth0:4789", "(without a port number)"),
        ("0.0.0.0", "must be a non-zero IP address"),
        ("::", "must be a non-zero IP address"),
    ],
)
def test_invalid_data_path_addresses(text: str, sentence: str) -> None:
    with pytest.raises(InvalidArgument) as refused:
        addresses.resolve_data_path(text, lambda: INTERFACES)
    assert sentence in refused.value.message
