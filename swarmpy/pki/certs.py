"""Parsing and validation of node certificates: cluster, role and validity period."""

import datetime
import re
from dataclasses import dataclass
from functools import lru_cache

from cryptography import x509
from cryptography.x509.oid import NameOID, ObjectIdentifier

from swarmpy.pki.errors import CertificateError

WORKER = "worker"
MANAGER = "manager"
CA_NAME = "swarm-ca"
OU_BY_ROLE = {WORKER: "swarm-worker", MANAGER: "swarm-manager"}
"""The certificate's organizational unit for each role, as in Docker Swarm."""

_ROLE_BY_OU = {unit: role for role, unit in OU_BY_ROLE.items()}
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")

SECOND = 1_000_000_000
_EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)


def to_datetime(instant: int) -> datetime.datetime:
    """Convert ns since the epoch to a UTC datetime, truncated to X.509's one-second resolution."""
    return _EPOCH + datetime.timedelta(seconds=instant // SECOND)


def to_instant(time: datetime.datetime) -> int:
    """Convert a certificate's UTC datetime to ns since the epoch."""
    return ((time - _EPOCH) // datetime.timedelta(seconds=1)) * SECOND


def check_name(label: str, name: str) -> str:
    """Return `name` if it is valid in a certificate. Raises CertificateError."""
    if _NAME.fullmatch(name) is None:
        raise CertificateError(
            f"invalid {label} {name!r}: use 1 to 64 letters, digits, '.', '_' or '-', beginning with a "
            "letter or digit"
        )
    return name


@dataclass(frozen=True, slots=True)
class NodeCertificate:
    """A parsed node certificate.

    Times are in ns since the epoch. `serial` is lower-case hex, and `names` are the subjectAltName DNS names.
    `key_not_before` is the issue time minus an hour for clock skew.
    """

    node_id: str
    role: str
    cluster_id: str
    serial: str
    not_before: int
    not_after: int
    key_not_before: int
    names: frozenset[str]

    def check_time(self, now: int) -> None:
        """Raise CertificateError if `now` is outside [not_before, not_after]."""
        if now > self.not_after:
            raise CertificateError(
                f"the certificate of node {self.node_id} expired at "
                f"{to_datetime(self.not_after):%Y-%m-%dT%H:%M:%SZ}: the node must join again"
            )
        if now < self.not_before:
            raise CertificateError(
                f"the certificate of node {self.node_id} is not valid before "
                f"{to_datetime(self.not_before):%Y-%m-%dT%H:%M:%SZ}: check the nodes' clocks"
            )

    def check_issue_time(self, now: int) -> None:
        """Raise CertificateError if the issuer's clock was ahead, which would extend the certificate's
        lifetime.
        """
        if now < self.key_not_before:
            raise CertificateError(
                f"the certificate of node {self.node_id} is dated "
                f"{to_datetime(self.key_not_before):%Y-%m-%dT%H:%M:%SZ}, which is in the future: check "
                "the nodes' clocks"
            )

    def check_cluster(self, cluster_id: str) -> None:
        """Raise CertificateError if the certificate belongs to another cluster."""
        if self.cluster_id != cluster_id:
            raise CertificateError(
                f"node {self.node_id} belongs to cluster {self.cluster_id}, not to {cluster_id}"
            )

    def check_manager(self) -> None:
        """Raise CertificateError unless this is a manager certificate, as required of an RPC server."""
        if self.role != MANAGER or CA_NAME not in self.names:
            raise CertificateError(
                f"node {self.node_id} is a {self.role}, not a manager: use a manager's address"
            )


def load_der(der: bytes) -> NodeCertificate:
    """Parse a DER node certificate. Raises CertificateError."""
    return _load_der(bytes(der))


@lru_cache(maxsize=1024)
def _load_der(der: bytes) -> NodeCertificate:
    # Cached because every call on a pooled connection looks up its peer.
    try:
        return read_certificate(x509.load_der_x509_certificate(der))
    except CertificateError:
        raise
    except ValueError as error:
        raise CertificateError(f"invalid certificate: {error}") from error


def load_pem(pem: bytes) -> NodeCertificate:
    """Parse the first certificate in `pem`. Raises CertificateError."""
    try:
        return read_certificate(x509.load_pem_x509_certificate(pem))
    except CertificateError:
        raise
    except ValueError as error:
        raise CertificateError(f"invalid PEM certificate: {error}") from error


def read_certificate(certificate: x509.Certificate) -> NodeCertificate:
    """Extract the fields of an X.509 certificate. Raises CertificateError if it is not a node certificate."""
    unit = _single_attribute(certificate.subject, NameOID.ORGANIZATIONAL_UNIT_NAME, "role (OU)")
    role = _ROLE_BY_OU.get(unit)
    if role is None:
        raise CertificateError(f"the certificate has an unknown role: {unit!r}")
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        dns = frozenset(names.get_values_for_type(x509.DNSName))
    except x509.ExtensionNotFound:
        dns = frozenset()
    not_before = to_instant(certificate.not_valid_before_utc)
    return NodeCertificate(
        node_id=check_name(
            "node id", _single_attribute(certificate.subject, NameOID.COMMON_NAME, "node id (CN)")
        ),
        role=role,
        cluster_id=_single_attribute(certificate.subject, NameOID.ORGANIZATION_NAME, "cluster id (O)"),
        serial=f"{certificate.serial_number:x}",
        not_before=not_before,
        not_after=to_instant(certificate.not_valid_after_utc),
        key_not_before=_key_not_before(certificate) or not_before,
        names=dns,
    )


def _key_not_before(certificate: x509.Certificate) -> int:
    """Return the start of the key usage period, or 0 for older certificates, which use `not_before`
    instead.
    """
    try:
        period = certificate.extensions.get_extension_for_class(x509.PrivateKeyUsagePeriod).value
    except x509.ExtensionNotFound:
        return 0
    return to_instant(period.not_before.replace(tzinfo=datetime.UTC)) if period.not_before else 0


def _single_attribute(subject: x509.Name, oid: ObjectIdentifier, label: str) -> str:
    values = subject.get_attributes_for_oid(oid)
    # Require exactly one: with two CNs, different parsers could see different nodes.
    if len(values) != 1:
        raise CertificateError(f"the certificate has {len(values)} values for its {label}, expected one")
    value = values[0].value
    return value if isinstance(value, str) else value.decode("utf-8", "replace")
