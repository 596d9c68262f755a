"""The leader's certificate issuer: carries out the steps of `plan.routes.orders`.

An order is counted in the cluster state before it is placed, and its URL and key are committed before its
challenge is answered. A new leader therefore continues it, and the CA issues one certificate.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.manager.store import Store
from swarmpy.model.commands import AnyCommand, CreateInternalCA, RecordCertificate, Result
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import AcmeAccount, Certificate, InternalCA
from swarmpy.model.specs import SECOND
from swarmpy.pki import routes as pki
from swarmpy.pki.errors import CertificateError
from swarmpy.plan.routes import certificates, orders
from swarmpy.ports import Clock
from swarmpy.ports.acme import Acme, AcmeError, OrderStatus
from swarmpy.state.snapshot import ClusterState

logger = logging.getLogger(__name__)

MAX_JOBS = 8
"""Concurrent steps that use the network, and as many that do not."""
MAX_SLEEP = 600.0
"""Seconds. Steps are due by the wall clock, which may jump."""
ERROR_PAUSE = 10.0
POLL_DELAYS = (*[0.5] * 4, *[2.0] * 10, *[10.0] * 16)
"""Seconds between reads of an order. After the last, the order is left to the next attempt."""
_REMOTE = ("order", "continue", "ask")


class CertificateIssuer:
    """Runs during one term, with at most one job per certificate. `changed` makes it plan again."""

    def __init__(
        self,
        store: Store,
        submit: Callable[[AnyCommand], Awaitable[Result]],
        clock: Clock,
        acme: Acme,
        changed: asyncio.Event,
    ) -> None:
        self._store, self._submit, self._clock, self._acme = store, submit, clock, acme
        self._changed = changed
        self._jobs: dict[str, bool] = {}
        """Whether the job uses the network, by certificate ID."""
        self._counting = asyncio.Lock()

    async def run(self) -> None:
        """Start the steps that are due, until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                self._changed.clear()
                now, state = self._clock.now(), self._store.state
                steps, wake_at = orders.plan(now, state)
                for step in steps:
                    key, remote = step.certificate.id, step.action in _REMOTE
                    if key not in self._jobs and list(self._jobs.values()).count(remote) < MAX_JOBS:
                        self._jobs[key] = remote
                        group.create_task(self._run_job(state, step))
                delay = None if wake_at is None else min((wake_at - now) / SECOND + 0.01, MAX_SLEEP)
                with suppress(TimeoutError):
                    async with asyncio.timeout(delay):
                        await self._changed.wait()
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
            self._changed.set()

    async def _run_step(self, state: ClusterState, step: orders.Step) -> None:
        item, account = step.certificate, certificates.account_of(state)
        match step.action:
            case "record" | "forget":
                await self._submit(RecordCertificate(certificate=item, remove=step.action == "forget"))
            case "import":
                await self._import(state, item)
            case "sign":
                await self._sign(state, item)
            case "order" if account:
                await self._order(state, account, item)
            case "continue" if account:
                await self._continue(state, account, item)
            case "ask" if account:
                with suppress(AcmeError):  # the last suggestion, or the usual time, stays in force
                    item = replace(item, suggested_renewal=await self._acme.renewal_time(account, item.chain))
                await self._record(replace(item, suggested_at=self._clock.now()))

    async def _import(self, state: ClusterState, item: Certificate) -> None:
        secret = certificates.secret_of(state, item)
        assert secret is not None
        item = replace(item, source=secret.id)
        try:
            await self._record_issued(item, pki.read_bundle(secret.data, item.host))
        except CertificateError as error:
            await self._record(orders.failed(self._clock.now(), state, item, f"secret {secret.name} {error}"))

    async def _sign(self, state: ClusterState, item: Certificate) -> None:
        assert state.cluster is not None
        if (ca := state.cluster.internal_ca) is None:
            created = pki.create_ca(f"swarmpy internal CA {state.cluster.id}", self._clock.now())
            await self._submit(CreateInternalCA(authority=InternalCA(*created)))
        else:
            await self._record_issued(item, pki.issue(ca.cert, ca.key, item.host, self._clock.now()))

    async def _order(self, state: ClusterState, account: AcmeAccount, item: Certificate) -> None:
        """Place an order and complete it."""
        try:
            if account.self_check and certificates.dns_provider(state, item.host) is None:
                await self._acme.self_check(account, item.host)
        except AcmeError as error:
            await self._record(orders.failed(self._clock.now(), state, item, str(error), check=True))
            return
        async with self._counting:  # other jobs may have used up the account's limit since the plan
            now, current = self._clock.now(), self._store.state
            if certificates.account_of(current) != account or orders.allowed_time(now, current, item) > now:
                return
            item = await self._record(orders.ordering(now, item))
        try:
            url = await self._acme.place(account, item.host, item.chain)
        except AcmeError as error:
            await self._record_failure(state, item, error)
            return
        item = await self._record(replace(item, order=url, order_key=pki.new_key()))
        await self._continue(state, account, item)

    async def _continue(self, state: ClusterState, account: AcmeAccount, item: Certificate) -> None:
        try:
            status = await self._complete(state, account, item)
            if status.state == "invalid":
                raise AcmeError(status.error, final=True)
            bundle = pki.read_bundle(f"{status.chain}\n{item.order_key}".encode(), item.host)
        except CertificateError as error:  # not final: more orders would only use up the weekly limit
            await self._record_failure(state, item, AcmeError(f"the CA's reply {error}"))
        except AcmeError as error:
            await self._record_failure(state, item, error)
        else:
            await self._record_issued(item, bundle)

    async def _complete(self, state: ClusterState, account: AcmeAccount, item: Certificate) -> OrderStatus:
        """Do what the order waits for, until it is valid or invalid. Raises AcmeError."""
        provider, record = certificates.dns_provider(state, item.host), ""
        for delay in POLL_DELAYS:
            status = await self._acme.status(account, item.order, "dns-01" if provider else "http-01")
            record = status.record or record
            if status.state == "answer":
                if provider is not None:
                    await self._acme.set_record(provider, item.host, record, present=True)
                    await asyncio.sleep(provider.propagation_seconds)
                await self._acme.answer(account, status.challenge)
            elif status.state == "finalize":
                await self._acme.finalize(account, item.order, pki.signing_request(item.order_key, item.host))
            elif status.state != "wait":
                if provider is not None and record:
                    try:
                        await self._acme.set_record(provider, item.host, record, present=False)
                    except AcmeError as error:
                        logger.warning("DNS-01 record not removed: host=%s error=%s", item.host, error)
                return status
            await asyncio.sleep(delay)
        raise AcmeError("the CA has not completed the order yet")

    async def _record_issued(self, item: Certificate, bundle: pki.Bundle) -> None:
        period = bundle.not_before, bundle.not_after
        await self._record(orders.issued(self._clock.now(), item, bundle.chain, bundle.key, period))

    async def _record_failure(self, state: ClusterState, item: Certificate, error: AcmeError) -> None:
        now, wait = self._clock.now(), error.retry_after
        await self._record(orders.failed(now, state, item, str(error), final=error.final, retry_after=wait))

    async def _record(self, item: Certificate) -> Certificate:
        """Commit the certificate and return it with its new version. Raises ClusterError."""
        await self._submit(RecordCertificate(certificate=item))
        return self._store.state.certificates.rows[item.id]
