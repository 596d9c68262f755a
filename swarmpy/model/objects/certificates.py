"""The certificates of routes, and the authorities that issue them."""

from swarmpy.model.codec import StrictStruct
from swarmpy.model.objects.base import Object


class AcmeAccount(StrictStruct, frozen=True, kw_only=True):
    """The ACME settings and account. They are not in the spec, where Docker's clients would drop them."""

    email: str = ""
    """The contact address. Giving one also accepts the CA's terms."""
    agreed: bool = False
    directory: str
    ca_bundle: str = ""
    """The roots (PEM) that verify the ACME server; "" for those of the leader's host."""
    dns_secret: str = ""
    """The name of the secret with the DNS provider for DNS-01."""
    self_check: bool = True
    revision: int = 0
    """Counts updates of the settings. Each ends the backoff of failed orders."""
    key: str = ""
    thumbprint: str = ""
    eab_kid: str = ""
    eab_key: str = ""
    """The external account binding's HMAC key (base64url)."""

    @property
    def enabled(self) -> bool:
        """Whether the CA's terms are accepted. No ACME server is contacted otherwise."""
        return self.agreed or bool(self.email)

    def __repr__(self) -> str:
        return f"AcmeAccount(directory={self.directory!r})"


class InternalCA(StrictStruct, frozen=True):
    """The root (PEM) that signs the certificates of routes with `tls=internal`."""

    cert: str
    key: str

    def __repr__(self) -> str:
        return "InternalCA()"


class OrderFailure(StrictStruct, frozen=True, kw_only=True):
    """Why the last attempt to get a certificate failed."""

    message: str
    at: int
    checks: int = 0
    """Consecutive failures of the self-check, which does not involve the CA; 0 if the order itself failed."""
    orders: int = 0
    """Failures of orders since the last certificate."""
    blocked_until: int = 0
    """The CA's `Retry-After`."""
    settings: str = ""
    """Identifies the settings of the attempt."""


class Certificate(Object, frozen=True, kw_only=True, tag="certificate"):
    """A host's certificate from one issuer, and the progress of getting the next. Times are wall-clock ns.

    `issuer` is an ACME directory's URL, `internal`, or `secret:NAME`. Chains and keys are PEM.
    """

    host: str
    issuer: str
    chain: str = ""
    key: str = ""
    not_before: int = 0
    not_after: int = 0
    received_at: int = 0
    source: str = ""
    """The ID of the secret's revision that was last read."""
    suggested_renewal: int = 0
    """The renewal time from the CA's renewal information (ARI), or 0."""
    suggested_at: int = 0
    """When the CA was last asked for it."""
    order: str = ""
    """The URL of the open ACME order, which any leader can continue."""
    order_key: str = ""
    ordered_at: tuple[int, ...] = ()
    """When recent orders were placed. Committed before each request, so that limits hold across leaders."""
    failure: OrderFailure | None = None
    is_dashboard: bool = False
    """Whether only managers get it. It never stands in for a route's of the same host, nor the reverse."""

    def __repr__(self) -> str:
        return f"Certificate(host={self.host!r}, issuer={self.issuer!r})"
