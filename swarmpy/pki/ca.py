"""The cluster's certificate authority.

Certificates follow Docker Swarm's layout: an ECDSA P-256 root with `CN=swarm-ca`, valid for 20 years, and
leaves with `CN=node ID, OU=swarm-manager|swarm-worker, O=cluster ID`.

A leaf's validity starts with the root's, so one issued while the leader's clock was ahead still works after
the clock is corrected. The issue time is stored in the PrivateKeyUsagePeriod extension, backdated by an hour
for clock skew.
"""

import hashlib
from dataclasses import dataclass, field

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from swarmpy.pki.certs import (
    CA_NAME,
    MANAGER,
    OU_BY_ROLE,
    SECOND,
    check_name,
    to_datetime,
    to_instant,
)
from swarmpy.pki.errors import CertificateError, CsrError, PkiError

HOUR = 3600 * SECOND
DAY = 24 * HOUR
BACKDATE = HOUR
MIN_EXPIRY = HOUR
DEFAULT_EXPIRY = 90 * DAY
ROOT_LIFETIME = 20 * 365 * DAY
MAX_CSR_BYTES = 16 * 1024

LeafKey = ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey
SigningKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


def digest(bundle_pem: bytes) -> bytes:
    """Return the SHA-256 of a PEM CA bundle, which join tokens pin."""
    return hashlib.sha256(bundle_pem).digest()


@dataclass(frozen=True, slots=True)
class CertificateAuthority:
    """A root certificate and its private key. The key must never be logged, so `repr` omits it."""

    cert_pem: bytes
    key_pem: bytes = field(repr=False)

    @classmethod
    def create(cls, now: int) -> CertificateAuthority:
        """Create a root that is valid from an hour before `now` (ns) for 20 years."""
        key = ec.generate_private_key(ec.SECP256R1())
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, CA_NAME)])
        cert = _root_builder(name, key.public_key(), now).issuer_name(name)
        return cls(
            cert_pem=_pem(cert.sign(key, hashes.SHA256())),
            key_pem=key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            ),
        )

    def digest(self) -> bytes:
        """Return the SHA-256 of the root certificate's PEM."""
        return digest(self.cert_pem)

    def issue(
        self,
        csr_pem: bytes,
        node_id: str,
        role: str,
        cluster_id: str,
        now: int,
        expiry: int = DEFAULT_EXPIRY,
    ) -> bytes:
        """Sign a node certificate and return it as PEM.

        Only the CSR's public key is used; the CA sets the subject, names and extensions. `now` is in ns since
        the epoch, and `expiry` in ns from `now`. Raises CsrError for an invalid CSR, otherwise PkiError.
        """
        public_key = check_csr(csr_pem)
        if role not in OU_BY_ROLE:
            raise PkiError(f"invalid role {role!r}: must be worker or manager")
        if expiry < MIN_EXPIRY:
            raise PkiError("certificates must be valid for at least one hour")
        cert, key = self.load()
        not_after = min(now + expiry, to_instant(cert.not_valid_after_utc))
        if not_after <= now:
            raise PkiError("the cluster's root certificate has expired: rotate the CA")
        backdated = now - BACKDATE
        names = [OU_BY_ROLE[role], check_name("node id", node_id)]
        if role == MANAGER:
            names.append(CA_NAME)
        builder = (
            x509.CertificateBuilder()
            .subject_name(_subject(node_id, role, check_name("cluster id", cluster_id)))
            .issuer_name(cert.subject)
            .public_key(public_key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(min(cert.not_valid_before_utc, to_datetime(backdated)))
            .not_valid_after(to_datetime(not_after))
            .add_extension(x509.PrivateKeyUsagePeriod(to_datetime(backdated), None), critical=False)
        )
        for extension, critical in _leaf_extensions(names, public_key, cert):
            builder = builder.add_extension(extension, critical)
        return _pem(builder.sign(key, hashes.SHA256()))

    def load(self) -> tuple[x509.Certificate, SigningKey]:
        """Parse the certificate and key. Raises CertificateError."""
        try:
            cert = x509.load_pem_x509_certificate(self.cert_pem)
            # An RSA key was checked when it was supplied, and checking it again would block the leader.
            key = serialization.load_pem_private_key(self.key_pem, None, unsafe_skip_rsa_key_validation=True)
        except (ValueError, TypeError, UnsupportedAlgorithm) as error:
            raise CertificateError(f"cannot read the CA certificate or key: {error}") from error
        if not isinstance(key, SigningKey):
            raise CertificateError("the CA's key must be ECDSA or RSA")
        return cert, key


def check_csr(csr_pem: bytes) -> LeafKey:
    """Validate a CSR and return its public key. Raises CsrError.

    The CSR must be self-signed with an ECDSA P-256, ECDSA P-384 or Ed25519 key.
    """
    if len(csr_pem) > MAX_CSR_BYTES:
        raise CsrError(f"the certificate request is longer than {MAX_CSR_BYTES} bytes")
    try:
        csr = x509.load_pem_x509_csr(csr_pem)
        valid = csr.is_signature_valid
        public_key = csr.public_key()
    except (ValueError, TypeError, InvalidSignature) as error:
        raise CsrError(f"cannot read the certificate request: {error}") from error
    # For unusual keys, cryptography raises UnsupportedAlgorithm, which is not a ValueError.
    except Exception as error:
        raise CsrError(f"the certificate request's key is not supported: {error}") from error
    if not valid:
        raise CsrError("the certificate request's signature does not match its public key")
    if isinstance(public_key, ed25519.Ed25519PublicKey):
        return public_key
    if isinstance(public_key, ec.EllipticCurvePublicKey) and isinstance(
        public_key.curve, ec.SECP256R1 | ec.SECP384R1
    ):
        return public_key
    raise CsrError("node keys must be ECDSA P-256, ECDSA P-384 or Ed25519")


def _subject(node_id: str, role: str, cluster_id: str) -> x509.Name:
    return x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, cluster_id),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, OU_BY_ROLE[role]),
            x509.NameAttribute(NameOID.COMMON_NAME, node_id),
        ]
    )


def _leaf_extensions(
    names: list[str], public_key: LeafKey, issuer: x509.Certificate
) -> list[tuple[x509.ExtensionType, bool]]:
    identifier = issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    return [
        (x509.BasicConstraints(ca=False, path_length=None), True),
        (key_usage(sign=True, ca=False), True),
        (
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]),
            False,
        ),
        (x509.SubjectAlternativeName([x509.DNSName(name) for name in names]), False),
        (x509.SubjectKeyIdentifier.from_public_key(public_key), False),
        (x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier), False),
    ]


def _root_builder(
    name: x509.Name, public_key: ec.EllipticCurvePublicKey, now: int
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(to_datetime(now - BACKDATE))
        .not_valid_after(to_datetime(now + ROOT_LIFETIME))
        .add_extension(x509.BasicConstraints(ca=True, path_length=1), critical=True)
        .add_extension(key_usage(sign=False, ca=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
    )


def key_usage(*, sign: bool, ca: bool) -> x509.KeyUsage:
    """Return the key usage of a leaf (`sign`) or of a CA."""
    return x509.KeyUsage(
        digital_signature=sign,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=ca,
        crl_sign=ca,
        encipher_only=False,
        decipher_only=False,
    )


def _pem(cert: x509.Certificate) -> bytes:
    return cert.public_bytes(serialization.Encoding.PEM)
