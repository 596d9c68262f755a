"""The WireGuard underlay: key rotations, and switches in both directions."""

from collections.abc import Iterator
from itertools import permutations

from swarmpy.features.wireguard.plan.switching import is_checking
from swarmpy.model.commands import RotateTunnelKeys, UpdateUnderlay
from swarmpy.model.network.tunnels import UnderlaySpec
from swarmpy.ports import ControlPlane
from swarmpy.sim.checkers.base import CheckFailure, Transition
from swarmpy.sim.workloads.databases import Operation
from swarmpy.sim.workloads.features.base import Feature
from swarmpy.sim.workloads.operator import Operator
from swarmpy.state.cluster_state import ClusterState

CHECK_INTERVAL = 0.5


class Tunnels(Feature):
    """All nodes are on one underlay and reach each other, and neither a retired key nor a peer is left."""

    PAUSE = (1.0, 6.0)

    def __init__(self, operator: Operator) -> None:
        super().__init__(operator)
        if self.rng.random() < 0.6:
            self.underlay = UnderlaySpec(mode="wireguard")
        self._retired: set[str] = set()
        """The public keys that were in use before an acknowledged rotation."""

    def operations(self, state: ClusterState) -> list[Operation]:
        """See `Feature.operations`."""
        in_use = state.cluster is not None and state.cluster.wireguard is not None
        return [self._switch_underlay, *[self._rotate_tunnel_keys] * 2 * in_use]

    async def _switch_underlay(self, control: ControlPlane, state: ClusterState) -> None:
        in_use = state.cluster is not None and state.cluster.wireguard is not None
        await control.submit(UpdateUnderlay(spec=UnderlaySpec(mode="plain" if in_use else "wireguard")))

    async def _rotate_tunnel_keys(self, control: ControlPlane, state: ClusterState) -> None:
        await control.submit(RotateTunnelKeys())
        self._retired.update(node.tunnel.public_key for node in state.nodes if node.tunnel)

    def start(self) -> None:
        """Suspend the connectivity checks whenever a pair of nodes has no working tunnel."""
        if next(self._broken_paths(self.cluster.latest_state()), None):
            self._suspend_connectivity_checks()
        self.sim.net.schedule(CHECK_INTERVAL, self.start)

    def _suspend_connectivity_checks(self) -> None:
        for machine in self.sim.machines.values():
            machine.kernel.disturbed_at = self.sim.loop.now

    def _broken_paths(self, state: ClusterState) -> Iterator[str]:
        for node, peer in permutations(state.nodes, 2):
            device = self.sim.machines[node.hostname].tunnel
            if node.tunnel and peer.tunnel and not device.is_answered(peer.tunnel.address):
                yield f"{node.hostname} does not reach {peer.hostname} through the tunnel"

    def check_transition(self, transition: Transition) -> Iterator[CheckFailure]:
        """Check that a switch changes all nodes in one batch."""
        old, new = (
            bool(state.cluster and state.cluster.wireguard and state.cluster.wireguard.active)
            for state in (transition.old, transition.new)
        )
        if old != new:
            self._suspend_connectivity_checks()
        for node in transition.new.nodes:
            if bool(node.tunnel and node.tunnel.active) != new and node.status.state.api_name == "ready":
                yield "one-underlay", f"node {node.hostname} is not on the cluster's underlay"

    def check_converged(self, state: ClusterState, exempt: frozenset[str]) -> Iterator[CheckFailure]:
        """Compare each node's device with the leader's state."""
        if state.cluster is not None and is_checking(state.cluster):
            yield "switch-ends", "the paths for a switch of the underlay are still being checked"
        keys = {node.hostname: node.tunnel.public_key for node in state.nodes if node.tunnel}
        for name, machine in self.sim.machines.items():
            device = machine.tunnel
            if device.public_key != keys.get(name, "") or (device.table is None) != (name not in keys):
                yield "tunnel-agrees", f"the tunnel of {name} does not have the key that its peers expect"
            elif device.table is not None:
                if device.public_key in self._retired:
                    yield "key-retired", f"{name} still uses a key from before an acknowledged rotation"
                if {device.public_key, *(peer.public_key for peer in device.table.peers)} != {*keys.values()}:
                    yield "tunnel-agrees", f"the peers of {name} are not the cluster's other nodes"
        for message in self._broken_paths(state):
            yield "tunnel-connects", message
