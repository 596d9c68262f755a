"""Blocking ACME requests with Certbot's `acme` library.

`ClientV2` runs an order from start to end in one process. A new leader must continue from an order's URL, so
this module sends the library's messages one at a time. It adds `replaces` and `Retry-After`, which the
library lacks.
"""

import logging
import os
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from email.utils import parsedate_to_datetime
from typing import Any

import requests
from acme import challenges, client, errors, messages
from cryptography import x509
from josepy.errors import Error as JoseError
from josepy.json_util import field
from josepy.jwa import ES256
from josepy.jwk import JWKEC
from requests.adapters import HTTPAdapter

from swarmpy import __version__, syscalls
from swarmpy.features.routes.port.acme import AcmeError, ChallengeType, OrderStatus
from swarmpy.model.objects import AcmeAccount
from swarmpy.model.specs import SECOND
from swarmpy.pki.server_certs import renewal_id

REQUEST_TIMEOUT = 30
NONCE_ATTEMPTS = 5
NOT_FOUND_DELAYS = (0.5, 1.5)
"""Seconds before a read is repeated. Let's Encrypt reads from replicas, which may lag."""
_ADVICE = {
    "dns": "check the name's DNS records",
    "connection": "check that the name points to this cluster and that port 80 is open",
    "unauthorized": "check that the name's A and AAAA records, or its DNS zone, are the right ones",
    "caa": "allow this CA in the name's CAA records",
    "rateLimited": "this is a rate limit of the CA",
    "rejectedIdentifier": "use tls=internal or a secret for a name that this CA does not sign",
    "externalAccountRequired": "give the CA's credentials with --acme-eab-kid and --acme-eab-key-file",
    "invalidContact": "run 'swarmpy swarm update --acme-agree --acme-email none', or give another",
}
_registering = threading.Lock()

logging.getLogger("acme").setLevel(logging.INFO)  # its debug lines are whole requests and responses


class _Order(messages.NewOrder):
    replaces: str | None = field("replaces", omitempty=True)


class _Network(client.ClientNetwork):
    def __init__(self, key: str) -> None:
        agent = f"swarmpy/{__version__}"
        super().__init__(JWKEC.load(key.encode()), alg=ES256, user_agent=agent, timeout=REQUEST_TIMEOUT)
        self.last: requests.Response | None = None

    def _send_request(self, method: str, url: str, *args: Any, **kwargs: Any) -> requests.Response:
        self.last = None
        self.last = super()._send_request(method, url, *args, **kwargs)
        return self.last

    def close(self) -> None:
        """Close the connections now. The session leaves them open while a response is referenced."""
        for adapter in self.session.adapters.values():
            assert isinstance(adapter, HTTPAdapter)
            for manager in (adapter.poolmanager, *adapter.proxy_manager.values()):
                for key in manager.pools.keys():  # noqa: SIM118  it cannot be iterated
                    manager.pools[key].close()
        self.session.close()


@contextmanager
def open_session(account: AcmeAccount, urls: dict[AcmeAccount, str]) -> Iterator[Session]:
    """Connect to the CA, and turn every failure into AcmeError. `urls` caches the account's URL."""
    network = _Network(account.key)
    with ExitStack() as stack:
        stack.callback(network.close)
        roots: Any = ssl.get_default_verify_paths().cafile or True  # the host's, rather than certifi's
        if account.ca_bundle:  # requests takes only a path
            file = stack.enter_context(os.fdopen(syscalls.memfd_create("acme-roots"), "wb", buffering=0))
            file.write(account.ca_bundle.encode())
            roots = f"/proc/self/fd/{file.fileno()}"
        network.verify_ssl = roots
        try:
            yield Session(network, account, urls)
        except messages.Error as error:
            if error.code == "accountDoesNotExist":
                urls.pop(account, None)
            raise _refusal(_describe(error), network.last) from None
        except requests.exceptions.SSLError as error:
            raise AcmeError(
                f"cannot verify {account.directory}: {_cause(error)}; check --acme-ca-file"
            ) from None
        except requests.RequestException as error:
            raise AcmeError(f"cannot reach {account.directory}: {_cause(error)}") from None
        except errors.Error, JoseError, ValueError, LookupError, TypeError, AttributeError:
            status = "" if network.last is None else f" (HTTP {network.last.status_code})"
            message = f"{account.directory} sent a reply that is not valid ACME{status}"
            raise _refusal(message, network.last) from None


class Session:
    """One connection to the CA. See `routes.port.acme.Acme` for the methods."""

    def __init__(self, network: _Network, account: AcmeAccount, urls: dict[AcmeAccount, str]) -> None:
        self._network = network
        self._account = account
        self._urls = urls
        self._directory = client.ClientV2.get_directory(account.directory, network)

    def place(self, host: str, replaces: str) -> str:
        """Create an order and return its URL."""
        order = _Order(identifiers=[messages.Identifier(typ=messages.IDENTIFIER_FQDN, value=host)])
        if replaces and hasattr(self._directory, "renewalInfo"):
            try:
                renewal = order.update(replaces=renewal_id(replaces) or None)
                return self._post(self._directory["newOrder"], renewal).headers["Location"]
            except messages.Error, errors.ConflictError:  # an earlier order may have replaced it
                if self._network.last is None or self._network.last.status_code >= 429:
                    raise
        return self._post(self._directory["newOrder"], order).headers["Location"]

    def status(self, url: str, kind: ChallengeType) -> OrderStatus:
        """Read an order and its one authorization."""
        order = messages.Order.from_json(self._read(url).json())
        if order.status == messages.STATUS_VALID and kind == "http-01":
            return OrderStatus("valid", chain=self._read(order.certificate).text)
        authorization = messages.Authorization.from_json(self._read(order.authorizations[0]).json())
        offered = next((one for one in authorization.challenges if one.chall.typ == kind), None)
        record = ""
        if offered is not None and isinstance(offered.chall, challenges.DNS01) and self._network.key:
            record = offered.chall.validation(self._network.key)
        if order.status == messages.STATUS_VALID:
            return OrderStatus("valid", record=record, chain=self._read(order.certificate).text)
        if order.status == messages.STATUS_READY:
            return OrderStatus("finalize", record=record)
        if order.status not in (messages.STATUS_PENDING, messages.STATUS_PROCESSING):
            problem = next((one.error for one in authorization.challenges if one.error), order.error)
            reason = _describe(problem) if problem else "the order expired or was cancelled by the CA"
            return OrderStatus("invalid", record=record, error=reason)
        if authorization.status != messages.STATUS_PENDING:
            return OrderStatus("wait", record=record)
        if offered is None:
            return OrderStatus("invalid", error=f"the CA offers no {kind} challenge for this name")
        unanswered = offered.status == messages.STATUS_PENDING
        reason = _describe(offered.error) if offered.error else ""
        token = offered.chall.encode("token") if isinstance(offered.chall, challenges.HTTP01) else ""
        return OrderStatus("answer" if unanswered else "wait", offered.uri, record, error=reason, token=token)

    def answer(self, url: str) -> None:
        """Tell the CA to validate a challenge. The body is `{}` for every type."""
        try:
            self._post(url, challenges.HTTP01Response())
        except errors.ConflictError:
            return  # it is being validated already
        except messages.Error as error:
            if error.code != "malformed":
                raise
            refusal = _refusal(_describe(error), self._network.last)
            if self._read(url).json()["status"] == "pending":  # otherwise the order has the outcome
                raise refusal from None

    def abandon(self, url: str) -> None:
        """Deactivate an order's authorization."""
        order = messages.Order.from_json(self._read(url).json())
        self._post(order.authorizations[0], messages.UpdateAuthorization(status=messages.STATUS_DEACTIVATED))

    def finalize(self, url: str, request: str) -> None:
        """Send the CSR if the order is ready for it."""
        order = messages.Order.from_json(self._read(url).json())
        if order.status == messages.STATUS_READY:
            try:
                self._post(
                    order.finalize, messages.CertificateRequest(csr=x509.load_pem_x509_csr(request.encode()))
                )
            except messages.Error as error:
                if error.code != "orderNotReady":  # the previous leader's request arrived first
                    raise

    def renewal_time(self, chain: str) -> int:
        """Return a time in the CA's suggested renewal window, or 0."""
        if not hasattr(self._directory, "renewalInfo") or not renewal_id(chain):
            return 0
        moment, _ = client.ClientV2(self._directory, self._network).renewal_time(chain.encode())
        return int(moment.timestamp()) * SECOND if moment else 0

    def _read(self, url: Any) -> requests.Response:
        for delay in NOT_FOUND_DELAYS:
            try:
                return self._post(url)
            except messages.Error:
                if self._network.last is None or self._network.last.status_code != 404:
                    raise
            time.sleep(delay)
        return self._post(url)

    def _post(self, url: Any, body: Any = None) -> requests.Response:
        if self._network.account is None:
            with _registering:
                if self._account not in self._urls:
                    self._register()
                self._use(self._urls[self._account])
        return self._send(url, body)

    def _register(self) -> None:
        """Create the account, or find it by its key and update its address."""
        email = self._account.email or None
        wanted = messages.NewRegistration.from_data(email=email, terms_of_service_agreed=True)
        reply = (
            self._bind(wanted) if self._account.eab_kid else self._send(self._directory["newAccount"], wanted)
        )
        url = reply.headers["Location"]
        if tuple(reply.json().get("contact", wanted.contact)) != wanted.contact:
            self._use(url)
            self._send(url, messages.UpdateRegistration(contact=wanted.contact))
        self._urls.clear()
        self._urls[self._account] = url

    def _bind(self, wanted: messages.NewRegistration) -> requests.Response:
        """Find the account, or create it with the external account binding, which may be good for one use."""
        url = self._directory["newAccount"]
        try:
            return self._send(url, messages.NewRegistration(only_return_existing=True))
        except messages.Error as error:
            if error.code != "accountDoesNotExist":
                raise
        account = self._account
        public = JWKEC.load(account.key.encode()).public_key()
        binding = messages.ExternalAccountBinding.from_data(
            public, account.eab_kid, account.eab_key, self._directory
        )
        try:
            return self._send(url, wanted.update(external_account_binding=binding))
        except messages.Error as error:
            if error.code not in ("unauthorized", "malformed"):
                raise
            message = (
                f"the CA refuses the account: {error.detail}; check --acme-eab-kid and --acme-eab-key-file"
            )
            raise _refusal(message, self._network.last) from None

    def _use(self, url: str) -> None:
        self._network.account = messages.RegistrationResource(uri=url, body=messages.Registration())

    def _send(self, url: str, body: Any) -> requests.Response:
        for _ in range(NONCE_ATTEMPTS - 1):
            try:
                return self._network.post(url, body, new_nonce_url=self._directory["newNonce"])
            except messages.Error as error:
                if error.code != "badNonce":
                    raise
        return self._network.post(url, body, new_nonce_url=self._directory["newNonce"])


def _describe(problem: messages.Error) -> str:
    problem = problem.subproblems[0] if problem.subproblems else problem
    advice = _ADVICE.get(problem.code or "")
    return f"the CA reports: {problem.detail or problem.typ}" + (f"; {advice}" if advice else "")


def _refusal(message: str, reply: requests.Response | None) -> AcmeError:
    """Return the error for a reply. Only a client error other than a rate limit ends the order."""
    if reply is None:
        return AcmeError(message)
    wait = 0.0
    with suppress(ValueError, OverflowError):
        wait = _seconds(reply.headers.get("Retry-After", "0"))
    return AcmeError(message, final=400 <= reply.status_code < 429, retry_after=max(wait, 0.0))


def _seconds(retry_after: str) -> float:
    if retry_after.isdecimal():
        return float(int(retry_after))
    return parsedate_to_datetime(retry_after).timestamp() - time.time()


def _cause(error: BaseException) -> str:
    """Return the innermost error's text. The outer errors of requests and urllib3 repeat that text, but
    clutter it with the addresses of Python objects.
    """
    while (inner := error.__cause__ or error.__context__) is not None:
        error = inner
    return getattr(error, "verify_message", "") or getattr(error, "strerror", "") or str(error)
