"""The leader's loop for DNS names: it probes the nodes, and carries out what `plan.dns_sets` decides.

Each change is preceded by a commit. That records the addresses as the cluster's before they can exist, and
stops a leader that has been deposed.
"""

import asyncio
import logging
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.features.addresses.plan import dns_nodes, dns_sets
from swarmpy.features.addresses.plan.admission import require_address
from swarmpy.features.addresses.plan.dns_admission import require_provider
from swarmpy.features.addresses.port.dns import Dns, DnsError
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import RecordDns
from swarmpy.model.dns_records import DnsRecords
from swarmpy.model.errors import ClusterError, FailedPrecondition
from swarmpy.model.objects import Address, Node
from swarmpy.model.specs import SECOND
from swarmpy.plan.lookup.routes import cluster_routes, cluster_settings
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

PROBE_INTERVAL = 2.0
RESYNC_INTERVAL = 120 * SECOND
"""How often records are read although nothing has changed in the cluster."""
MAX_RETRY_DELAY = 30 * SECOND
MAX_JOBS = 4


@dataclass(slots=True)
class _Schedule:
    """When a name is next reconciled: at `due`, or as soon as its inputs differ from the last attempt's."""

    inputs: object = None
    due: int = 0
    retry_delay: int = SECOND
    is_running: bool = False


def _names(state: ClusterState) -> list[Address]:
    return [address for address in state.addresses if address.dns and not address.suspended]


async def maintain_records(leader: LeaderContext, dns: Dns) -> None:
    """Run until cancelled. A cluster without names does no work."""
    with leader.watch(lambda old, new: old.addresses is not new.addresses) as watch:
        while True:
            await watch.wait_until(_names)
            await _Reconciler(leader, dns).run()


class _Reconciler:
    """Runs at most one job for each name, so that a slow provider does not delay the probes."""

    def __init__(self, leader: LeaderContext, dns: Dns) -> None:
        self._leader = leader
        self._dns = dns
        self._health: dict[str, dns_nodes.Health] = {}
        self._has_routes = False
        self._slots = asyncio.Semaphore(MAX_JOBS)

    async def run(self) -> None:
        """Return once there are no more names."""
        schedules: dict[str, _Schedule] = {}
        async with TaskGroup() as group:
            while names := _names(self._leader.state):
                await self._probe(names)
                schedules = {name.id: schedules.get(name.id, _Schedule()) for name in names}
                for name in names:
                    schedule = schedules[name.id]
                    inputs = (self._candidates(name), self._with_health(name, DnsRecords()))
                    is_due = inputs != schedule.inputs or self._leader.now() >= schedule.due
                    if is_due and not schedule.is_running:
                        schedule.inputs = inputs
                        schedule.is_running = True
                        group.create_task(self._run_job(name, schedule))
                await asyncio.sleep(PROBE_INTERVAL)

    async def _probe(self, names: list[Address]) -> None:
        state = self._leader.state
        nodes: dict[str, Node] = {}
        for name in names:
            nodes |= dns_nodes.eligible_nodes(state, name)
        answers = {}
        self._has_routes = bool(cluster_routes(state))
        if self._has_routes:
            settings = cluster_settings(state)
            probes = (self._dns.probe(address, settings.http_port, settings.https_port) for address in nodes)
            answers = dict(zip(nodes, await asyncio.gather(*probes), strict=True))
        self._health = dns_nodes.judge(self._leader.now(), self._health, nodes, answers)

    def _candidates(self, name: Address) -> dns_sets.Candidates:
        return dns_nodes.candidates(self._leader.now(), self._leader.state, name, self._health)

    def _with_health(self, name: Address, records: DnsRecords) -> DnsRecords:
        health = self._health
        addresses = sorted(health.keys() & dns_nodes.eligible_nodes(self._leader.state, name))
        return replace(
            records,
            failing=tuple(one for one in addresses if health[one].has_failed(self._leader.now())),
            unprobed=tuple(one for one in addresses if self._has_routes and not health[one].is_probed),
        )

    async def _run_job(self, name: Address, schedule: _Schedule) -> None:
        has_succeeded = False
        try:
            async with self._slots:
                has_succeeded = await self._attempt(name)
        except ClusterError as error:
            logger.info("DNS status not recorded: name=%s error=%s", name.name, error.message)
        except Exception:  # one name must not stop the leader's other loops
            logger.exception("DNS reconciliation failed: name=%s", name.name)
        if has_succeeded:
            schedule.retry_delay = SECOND
            schedule.due = self._leader.now() + RESYNC_INTERVAL
        else:
            schedule.due = self._leader.now() + schedule.retry_delay
            schedule.retry_delay = min(2 * schedule.retry_delay, MAX_RETRY_DELAY)
        schedule.is_running = False

    async def _attempt(self, name: Address) -> bool:
        """Reconcile a name, store the outcome, and return whether it succeeded. Raises ClusterError."""
        try:
            records = await self._reconcile(name)
            provider = require_provider(self._leader.state, name.name)
            records = replace(records, error=await self._dns.why_unpropagated(provider, name.name))
        except (DnsError, FailedPrecondition) as error:
            records = replace(self._stored(name), error=str(error))
        if records.error not in ("", self._stored(name).error):
            logger.warning("DNS records not maintained: name=%s error=%s", name.name, records.error)
        records = self._with_health(name, records)
        if records != self._stored(name):
            await self._leader.submit(RecordDns(id=name.id, records=records))
        return not records.error

    async def _reconcile(self, name: Address) -> DnsRecords:
        """Read the records, change them if necessary, and read them back. Return the new status."""
        now = self._leader.now
        provider = require_provider(self._leader.state, name.name)
        delay = provider.propagation_seconds
        sets = await self._dns.read(provider, name.name)
        nodes = self._candidates(name)
        records, changes = dns_sets.plan(now(), self._stored(name), sets, nodes, delay)
        if not changes:
            return records
        await self._leader.submit(RecordDns(id=name.id, records=records))
        for kind, new in changes.items():
            await self._dns.replace(provider, name.name, kind, sets[kind], new)
            addresses = ",".join(sorted(new.addresses))
            logger.info("DNS records changed: name=%s type=%s addresses=%s", name.name, kind, addresses)
        sets = await self._dns.read(provider, name.name)
        if any(sets[kind].addresses != new.addresses for kind, new in changes.items()):
            raise DnsError(
                "the provider accepted a change but does not list it: check what else writes there"
            )
        return dns_sets.observed(now(), records, sets, nodes, delay)

    def _stored(self, name: Address) -> DnsRecords:
        records = require_address(self._leader.state, name.id).dns
        assert records is not None
        return records
