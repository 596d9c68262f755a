"""The interface to an ACME certificate authority (RFC 8555), and to what its challenges need."""

from dataclasses import dataclass
from typing import Literal, Protocol

from swarmpy.model.objects import AcmeAccount
from swarmpy.model.specs.dns_provider import DnsProvider

ChallengeType = Literal["http-01", "dns-01"]


class AcmeError(Exception):
    """A failed request. The message is for users, and contains no credentials.

    `final` means that the order is over. Otherwise it may be continued later. `retry_after` is the wait in
    seconds that the CA demands, or 0.
    """

    def __init__(self, message: str, *, final: bool = False, retry_after: float = 0.0) -> None:
        super().__init__(message)
        self.final = final
        self.retry_after = retry_after


@dataclass(frozen=True, slots=True)
class OrderStatus:
    """The state of an order. It waits for the client (`answer`, `finalize`) or for the CA (`wait`), or it has
    ended (`valid`, `invalid`).

    Let's Encrypt does not show that it is validating, so the state stays `answer` for a while after the
    challenge was answered.
    """

    state: Literal["answer", "wait", "finalize", "valid", "invalid"]
    challenge: str = ""
    """The URL of the challenge to answer."""
    record: str = ""
    """The TXT value of the DNS-01 challenge, for as long as the CA shows it."""
    chain: str = ""
    error: str = ""
    token: str = ""
    """The token of the HTTP-01 challenge to answer."""


class Acme(Protocol):
    """Single steps of an order for one name. All raise AcmeError. The account is registered on first use."""

    async def place(self, account: AcmeAccount, host: str, replaces: str) -> str:
        """Create an order and return its URL. `replaces` is the chain that it renews, or ""."""

    async def status(self, account: AcmeAccount, order: str, challenge: ChallengeType) -> OrderStatus:
        """Read an order. Changes nothing."""

    async def answer(self, account: AcmeAccount, challenge: str) -> None:
        """Tell the CA to validate a challenge. Each call may start a validation, whose failure is counted."""

    async def abandon(self, account: AcmeAccount, order: str) -> None:
        """Deactivate an order's authorization, so that the CA does not hand out the same order again."""

    async def finalize(self, account: AcmeAccount, order: str, request: str) -> None:
        """Send the CSR. Does nothing if the order was finalized already."""

    async def renewal_time(self, account: AcmeAccount, chain: str) -> int:
        """Return a random time (ns) in the renewal window that the CA suggests, or 0 if it suggests none."""

    async def self_check(self, account: AcmeAccount, host: str) -> list[str]:
        """Request a test token through `host` as HTTP-01 validation will, without contacting the CA.

        Return the addresses that did not answer, if others did.
        """

    async def check_provider(self, provider: DnsProvider) -> None:
        """Check that this node has the packages that the provider needs, without contacting it."""

    async def set_record(self, provider: DnsProvider, host: str, value: str, *, present: bool) -> None:
        """Create or remove the DNS-01 TXT record for `host`. Idempotent."""
