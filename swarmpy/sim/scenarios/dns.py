"""The DNS scenario: nodes fail and get new public addresses, while leaders change and the provider fails."""

import asyncio
import json
from collections.abc import Iterator
from typing import Any

from swarmpy.features.addresses.plan.dns_sets import SET_SIZE, RecordSet
from swarmpy.features.addresses.plan.public_addresses import LABEL, public_addresses
from swarmpy.model import commands as c
from swarmpy.model.dns_records import DnsRecords
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.objects import Address
from swarmpy.ports import ControlPlane
from swarmpy.sim.scenarios.leader_faults import LeaderFaultScenario
from swarmpy.state.cluster_state import ClusterState

FOREIGN = {"edge.example.test": frozenset[str](), "shared.example.test": frozenset({"198.51.100.1"})}
"""The DNS names that the cluster manages, each with the addresses that somebody else has added to it."""


class DnsScenario(LeaderFaultScenario):
    """Every change at the provider is checked. After each round, the names must lead to nodes that serve."""

    NAME = "dns"
    ROUNDS = 5
    FAULTS = ("kill-leader", "pause-leader", "isolate-leader", "blackout")

    def __init__(self, seed: int, **options: Any) -> None:
        super().__init__(seed, **options)
        self._issued: list[str] = []
        """Every public address that a node was given."""
        self._failing: set[str] = set()
        dns = self.sim.dns
        dns.latency = 1.0
        dns.answer = lambda address: address not in self._failing
        dns.on_change = self._check_change
        dns.sets = {(name, "A"): RecordSet(others, 300) for name, others in FOREIGN.items() if others}

    def _check(self) -> None:
        for name in self._state.addresses:
            if name.dns and FOREIGN[name.name].intersection(name.dns.owned):
                self.sim.report_violation("dns-only-ours", f"{name.name} claims somebody else's address")

    def _check_change(self, name: str, old: RecordSet, new: RecordSet) -> None:
        self.sim.trace.emit("dns", f"{name} {sorted(new.addresses)}")
        if not new.addresses:
            self.sim.report_violation("dns-never-empty", f"{name} lost its last address")
        if name not in FOREIGN or (old.addresses ^ new.addresses).difference(self._issued):
            self.sim.report_violation("dns-only-ours", f"a record of {name} that is no node's was changed")

    async def _set_up(self, control: ControlPlane, state: ClusterState) -> None:
        secret = json.dumps({"provider": "ddns", "zones": ["example.test"]}).encode()
        await control.submit(c.CreateFile(kind="secret", id="d" * 25, spec='{"Name":"dns"}', data=secret))
        await control.submit(c.UpdateAcme(dns_secret="dns", key="unused", thumbprint="unused"))  # noqa: S106 - a name
        spec = {
            "Name": "shop",
            "Labels": {ROUTES_LABEL: "shop.example.test,port=80,tls=off"},
            "TaskTemplate": {"ContainerSpec": {"Image": "app:1"}},
        }
        await control.submit(c.CreateService(id="s" * 25, spec=json.dumps(spec)))
        for key in sorted(state.nodes.rows):
            await self._give_address(control, key)
        for number, name in enumerate(FOREIGN):
            await control.submit(
                c.AddAddress(address=Address(id=f"{number:025}", name=name, dns=DnsRecords()))
            )

    async def _give_address(self, control: ControlPlane, node_id: str) -> None:
        node = (await control.read_state()).nodes[node_id]
        self._issued.append(f"203.0.113.{len(self._issued) + 1}")
        spec = json.loads(node.spec) | {"Labels": {LABEL: self._issued[-1]}}
        await control.submit(c.UpdateNode(node=node.id, version=node.version, spec=json.dumps(spec)))

    async def _readdress(self, control: ControlPlane, state: ClusterState) -> None:
        await self._give_address(control, self._rng.choice(sorted(state.nodes.rows)))

    async def _work(self) -> None:
        self.sim.dns.failure_rate = self._rng.choice((0.0, 0.1, 0.3))
        share = self._rng.choice((0.0, 0.5, 1.0))
        for _ in range(6):
            await self._attempt(self._readdress)
            self._failing = {address for address in self._issued if self._rng.random() < share}
            await asyncio.sleep(self._rng.uniform(0.0, 8.0))
        self.sim.dns.failure_rate = 0.0

    async def _inject_fault(self) -> None:
        await asyncio.sleep(self._rng.uniform(0.0, 20.0))
        await self._strike()

    def _unsettled(self) -> Iterator[str]:
        yield from self._missing_nodes()
        serving = {one for node in self._state.nodes for one in public_addresses(node)} - self._failing
        for name, others in FOREIGN.items():
            ours = self.sim.dns.sets.get((name, "A"), RecordSet()).addresses - others
            if serving and not (ours <= serving and len(ours) == min(SET_SIZE, len(serving))):
                yield f"{name} leads to {sorted(ours)}, but {sorted(serving)} serve"
        if sum(1 for name in self._state.addresses if name.dns and not name.dns.error) < len(FOREIGN):
            yield "a name is missing, or has an error"

    async def main(self) -> None:
        """Form the cluster, add the names and run the rounds."""
        await self._begin(self._set_up)
        for _ in range(self.ROUNDS):
            await asyncio.gather(self._work(), self._inject_fault())
            await self._recover()
