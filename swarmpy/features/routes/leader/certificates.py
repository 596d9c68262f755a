"""The leader's certificate issuer: carries out the steps of `routes.plan.orders`.

An order is counted in the cluster state before it is placed, and its URL and key are committed before its
challenge is answered. A new leader therefore continues it, and the CA issues one certificate.

A challenge is answered only once. Let's Encrypt shows it as pending until the validation has ended, so a job
that continues an order first waits for longer than a validation takes.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.features.routes.plan import certificates, orders
from swarmpy.features.routes.port.acme import Acme, AcmeError, OrderStatus
from swarmpy.manager.leader_loop import LeaderContext, Watch
from swarmpy.model.commands import CreateInternalCA, RecordCertificate
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import AcmeAccount, Certificate, InternalCA, Node
from swarmpy.model.specs import SECOND
from swarmpy.model.specs.dns_provider import DnsProvider
from swarmpy.model.streams.traffic import ANNOUNCE_TOKEN, AcmeToken
from swarmpy.pki import server_certs
from swarmpy.pki.errors import CertificateError
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import ask_each
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

MAX_JOBS = 8
"""Concurrent steps of each `Step.queue`."""
MAX_SLEEP = 600.0
"""Seconds. Steps are due by the wall clock, which may jump."""
ERROR_PAUSE = 10.0
POLL_DELAYS = (*[0.5] * 4, *[2.0] * 10, *[10.0] * 16)
"""Seconds between reads of an order. After the last, the order is left to the next attempt."""
VALIDATION_DELAYS = (*[2.0] * 5, *[5.0] * 10)
"""Seconds between reads of a continued order, while an earlier answer may still be being validated."""
MAX_NAMED_ADDRESSES = 4


class CertificateIssuer:
    """Runs during one term, with at most one job per certificate. `watch` makes it plan again."""

    def __init__(self, leader: LeaderContext, watch: Watch, acme: Acme) -> None:
        self._leader = leader
        self._clock = leader.clock
        self._watch = watch
        self._acme = acme
        self._jobs: dict[str, str] = {}
        """Each job's queue, by certificate ID."""
        self._counting = asyncio.Lock()

    async def run(self) -> None:
        """Start the steps that are due, until cancelled."""
        async with TaskGroup() as group:
            while True:
                now = self._clock.now()
                state = self._watch.read()
                steps, wake_at = orders.plan(now, state)
                for step in steps:
                    key = step.certificate.id
                    if key not in self._jobs and list(self._jobs.values()).count(step.queue) < MAX_JOBS:
                        self._jobs[key] = step.queue
                        group.create_task(self._run_job(state, step))
                delay = None if wake_at is None else min((wake_at - now) / SECOND + 0.01, MAX_SLEEP)
                await self._watch.wait(delay)
                if steps:
                    await asyncio.sleep(0.05)  # plan once for the jobs that end together

    async def _run_job(self, state: ClusterState, step: orders.Step) -> None:
        try:
            await self._run_step(state, step)
        except ClusterError as error:
            logger.info("certificate not recorded: host=%s error=%s", step.certificate.host, error.message)
            await asyncio.sleep(ERROR_PAUSE)
        except Exception:  # one name must not stop the other leader services
            logger.exception("certificate step failed: host=%s step=%s", step.certificate.host, step.action)
            await asyncio.sleep(MAX_SLEEP)
        finally:
            del self._jobs[step.certificate.id]
            self._watch.wake()

    async def _run_step(self, state: ClusterState, step: orders.Step) -> None:
        item = step.certificate
        account = certificates.account_of(state)
        match step.action:
            case "record" | "forget":
                await self._leader.submit(RecordCertificate(certificate=item, remove=step.action == "forget"))
            case "import":
                await self._import(state, item)
            case "sign":
                await self._sign(state, item)
            case "order" if account:
                await self._order(state, account, item)
            case "continue" if account:
                await self._continue(state, account, item, resumed=True)
            case "ask" if account:
                with suppress(AcmeError):  # the last suggestion, or the usual time, stays in force
                    item = replace(item, suggested_renewal=await self._acme.renewal_time(account, item.chain))
                await self._check_provider(state, replace(item, suggested_at=self._clock.now()))
            case "check":
                await self._check_provider(state, item)

    async def _check_provider(self, state: ClusterState, item: Certificate) -> None:
        """Record the certificate, with a failure if this node could not answer its next DNS-01 challenge."""
        try:
            if provider := certificates.dns_provider(state, item.host):
                await self._acme.check_provider(provider)
        except AcmeError as error:
            await self._record(orders.failed(self._clock.now(), state, item, str(error), check=True))
        else:
            await self._record(replace(item, failure=None))

    async def _import(self, state: ClusterState, item: Certificate) -> None:
        secret = certificates.secret_of(state, item)
        assert secret is not None
        item = replace(item, source=secret.id)
        try:
            await self._record_issued(item, server_certs.read_bundle(secret.data, item.host))
        except CertificateError as error:
            await self._record(orders.failed(self._clock.now(), state, item, f"secret {secret.name} {error}"))

    async def _sign(self, state: ClusterState, item: Certificate) -> None:
        assert state.cluster is not None
        if (ca := state.cluster.internal_ca) is None:
            created = server_certs.create_ca(f"swarmpy internal CA {state.cluster.id}", self._clock.now())
            await self._leader.submit(CreateInternalCA(authority=InternalCA(*created)))
        else:
            await self._record_issued(item, server_certs.issue(ca.cert, ca.key, item.host, self._clock.now()))

    async def _order(self, state: ClusterState, account: AcmeAccount, item: Certificate) -> None:
        """Place an order and complete it."""
        dead: list[str] = []
        try:
            if account.self_check and certificates.dns_provider(state, item.host) is None:
                dead = await self._acme.self_check(account, item.host)
        except AcmeError as error:
            await self._record(orders.failed(self._clock.now(), state, item, str(error), check=True))
            return
        if dead:
            logger.warning("route's addresses do not answer: host=%s addresses=%s", item.host, ",".join(dead))
        async with self._counting:  # other jobs may have used up the account's limit since the plan
            now = self._clock.now()
            current = self._leader.state
            if certificates.account_of(current) != account or orders.allowed_time(now, current, item) > now:
                return
            item = await self._record(orders.ordering(now, item))
        try:
            url = await self._acme.place(account, item.host, item.chain)
        except AcmeError as error:
            await self._record_failure(state, item, error)
            return
        item = await self._record(replace(item, order=url, order_key=server_certs.new_key()))
        await self._continue(state, account, item, dead=dead)

    async def _continue(
        self,
        state: ClusterState,
        account: AcmeAccount,
        item: Certificate,
        *,
        resumed: bool = False,
        dead: Sequence[str] = (),
    ) -> None:
        """Complete the open order. `dead` are the addresses that did not answer the self-check."""
        provider = certificates.dns_provider(state, item.host)
        order = _OpenOrder(self._acme, account, item, provider, self._announce)
        try:
            status = await order.complete(resumed=resumed)
            if status.state == "invalid":
                raise AcmeError(_dead_addresses(dead) + status.error, final=True)
            bundle = server_certs.read_bundle(f"{status.chain}\n{item.order_key}".encode(), item.host)
        except CertificateError as error:  # not final: more orders would only use up the weekly limit
            await self._record_failure(state, item, AcmeError(f"the CA's reply {error}"))
        except AcmeError as error:
            await self._record_failure(state, item, error)
        else:
            await self._record_issued(item, bundle)

    async def _announce(self, token: str) -> None:
        """Have every proxy answer an HTTP-01 token, which it would otherwise pass to the host's service.

        A node that fails does not stop the order, because the host's DNS records may not lead to it.
        """
        state = self._leader.state
        if not gate_is_open(state):
            return

        async def tell(node: Node) -> str:
            return (await call_node(self._leader.open_stream, node, ANNOUNCE_TOKEN, AcmeToken(token))).problem

        for key, problem in (await ask_each(filter(is_reachable, state.nodes), tell)).items():
            logger.warning("ACME token not announced: node=%s error=%s", state.nodes[key].hostname, problem)

    async def _record_issued(self, item: Certificate, bundle: server_certs.Bundle) -> None:
        period = bundle.not_before, bundle.not_after
        await self._record(orders.issued(self._clock.now(), item, bundle.chain, bundle.key, period))

    async def _record_failure(self, state: ClusterState, item: Certificate, error: AcmeError) -> None:
        now = self._clock.now()
        wait = error.retry_after
        await self._record(orders.failed(now, state, item, str(error), final=error.final, retry_after=wait))

    async def _record(self, item: Certificate) -> Certificate:
        """Commit the certificate and return it with its new version. Raises ClusterError."""
        await self._leader.submit(RecordCertificate(certificate=item))
        return self._leader.state.certificates.rows[item.id]


@dataclass(slots=True)
class _OpenOrder:
    """One attempt to bring an order to its end. With a `provider`, the challenge is DNS-01."""

    acme: Acme
    account: AcmeAccount
    item: Certificate
    provider: DnsProvider | None
    announce: Callable[[str], Awaitable[None]]
    record: str = ""
    """The TXT value, once the CA has shown it."""

    async def complete(self, *, resumed: bool) -> OrderStatus:
        """Return the order once it is valid or invalid, and remove its TXT record. Raises AcmeError."""
        try:
            status = await self._advance(resumed=resumed)
        except AcmeError as error:
            if error.final:
                await self._remove_record()
            raise
        await self._remove_record()
        return status

    async def _advance(self, *, resumed: bool) -> OrderStatus:
        status = await self._read()
        if resumed:
            for delay in VALIDATION_DELAYS:
                if status.state != "answer":
                    break
                await asyncio.sleep(delay)
                status = await self._read()
        answered = False
        for delay in POLL_DELAYS:
            if status.state in ("valid", "invalid"):
                return status
            if status.state == "answer" and not answered:
                await self._answer(status)
                answered = True
            elif status.state == "finalize":
                request = server_certs.signing_request(self.item.order_key, self.item.host)
                await self.acme.finalize(self.account, self.item.order, request)
            await asyncio.sleep(delay)
            status = await self._read()
        if status.state in ("valid", "invalid"):
            return status
        if status.state != "answer":
            raise AcmeError(status.error or "the CA has not completed the order yet")
        await self.acme.abandon(self.account, self.item.order)
        return OrderStatus("invalid", error=status.error or "the CA did not finish validating the name")

    async def _read(self) -> OrderStatus:
        status = await self.acme.status(
            self.account, self.item.order, "dns-01" if self.provider else "http-01"
        )
        self.record = status.record or self.record
        return status

    async def _answer(self, status: OrderStatus) -> None:
        if self.provider is not None:
            await self.acme.set_record(self.provider, self.item.host, self.record, present=True)
            await asyncio.sleep(self.provider.propagation_seconds)
        elif status.token:
            await self.announce(status.token)
        await self.acme.answer(self.account, status.challenge)

    async def _remove_record(self) -> None:
        if self.provider is not None and self.record:
            try:
                await self.acme.set_record(self.provider, self.item.host, self.record, present=False)
            except AcmeError as error:
                logger.warning("DNS-01 record not removed: host=%s error=%s", self.item.host, error)


def _dead_addresses(addresses: Sequence[str]) -> str:
    """Return the start of an error message that names the addresses that did not answer, or "".

    One such address can fail a validation, because Let's Encrypt tries only one address of each IP version.
    """
    if not addresses:
        return ""
    named = ", ".join(addresses[:MAX_NAMED_ADDRESSES])
    return (
        f"the leader got no answer from {named}, and the CA may try just one address: "
        "remove those that are down from DNS; "
    )
