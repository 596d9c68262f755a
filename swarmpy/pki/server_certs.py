"""Keys and certificates of HTTPS servers: the internal CA, requests to an ACME CA, and users' own.

The internal CA is unrelated to the node CA, so trusting it in a browser trusts no node, and the reverse.
"""

import base64
import hashlib
import json
from dataclasses import dataclass, field

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from swarmpy.model.labels.routes import ANY_HOST
from swarmpy.pki.ca import BACKDATE, DAY, ROOT_LIFETIME, SigningKey, key_usage
from swarmpy.pki.certs import to_datetime, to_instant
from swarmpy.pki.errors import CertificateError

INTERNAL_LIFETIME = 90 * DAY
MIN_RSA_BITS = 2048
MAX_BUNDLE_BYTES = 64 * 1024
_CURVES = (ec.SECP256R1, ec.SECP384R1, ec.SECP521R1)
_PEM = serialization.Encoding.PEM


@dataclass(frozen=True, slots=True)
class Bundle:
    """A certificate chain, leaf first, and its key, both PEM. The times are the leaf's, in ns."""

    chain: str
    key: str = field(repr=False)
    not_before: int
    not_after: int


def new_key() -> str:
    """Generate an ECDSA P-256 key."""
    return key_pem(ec.generate_private_key(ec.SECP256R1()))


def thumbprint(key: str) -> str:
    """Return the RFC 7638 thumbprint of a key from `new_key`, which ends every HTTP-01 response."""
    public = _load_key(key).public_key().public_numbers()
    assert isinstance(public, ec.EllipticCurvePublicNumbers)
    x, y = (base64url(number.to_bytes(32)) for number in (public.x, public.y))
    jwk = json.dumps({"crv": "P-256", "kty": "EC", "x": x, "y": y}, separators=(",", ":"))
    return base64url(hashlib.sha256(jwk.encode()).digest())


def base64url(data: bytes) -> str:
    """Encode as JOSE does, without padding."""
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def signing_request(key: str, host: str) -> str:
    """Return a CSR for `host`. It has no common name, which could not hold more than 64 characters."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=True)
    return builder.sign(_load_key(key), hashes.SHA256()).public_bytes(_PEM).decode()


def create_ca(name: str, now: int) -> tuple[str, str]:
    """Return the certificate and key of a new root that signs only leaves."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    builder = (
        certificate_builder(subject, subject, key.public_key(), now - BACKDATE, now + ROOT_LIFETIME)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(key_usage(sign=False, ca=True), critical=True)
    )
    return builder.sign(key, hashes.SHA256()).public_bytes(_PEM).decode(), key_pem(key)


def sign(ca_cert: str, ca_key: str, request: str, not_before: int, not_after: int) -> str:
    """Sign a server certificate for the names in a CSR from `signing_request`."""
    csr = x509.load_pem_x509_csr(request.encode())
    signer = _load_key(ca_key)
    public = csr.public_key()
    names = csr.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    assert isinstance(public, ec.EllipticCurvePublicKey)
    subject = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "swarmpy route")])
    issuer = x509.load_pem_x509_certificate(ca_cert.encode()).subject
    builder = (
        certificate_builder(subject, issuer, public, not_before, not_after)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(key_usage(sign=True, ca=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(names.value, critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False
        )
    )
    return builder.sign(signer, hashes.SHA256()).public_bytes(_PEM).decode()


def issue(ca_cert: str, ca_key: str, host: str, now: int) -> Bundle:
    """Issue a certificate of the internal CA, with a new key."""
    key = new_key()
    chain = sign(ca_cert, ca_key, signing_request(key, host), now - BACKDATE, now + INTERNAL_LIFETIME)
    return read_bundle((chain + key).encode(), host)


def read_bundle(pem: bytes, host: str) -> Bundle:
    """Read certificates and a key in any order, and check that they can serve `host`.

    The result is encoded afresh, so nothing else in `pem` reaches a proxy. Raises CertificateError, whose
    message continues a sentence about the source and quotes nothing from it but DNS names.
    """
    if len(pem) > MAX_BUNDLE_BYTES:
        raise CertificateError(f"is larger than {MAX_BUNDLE_BYTES} bytes")
    try:
        certificates = x509.load_pem_x509_certificates(pem)
        owners = [certificate.public_key() for certificate in certificates]
        names = [_dns_names(certificate) for certificate in certificates]
        periods = [(one.not_valid_before_utc, one.not_valid_after_utc) for one in certificates]
        digests = [certificate.signature_hash_algorithm for certificate in certificates]
    except Exception:  # cryptography's errors for malformed certificates have no common base class
        raise CertificateError("has no valid PEM certificate") from None
    key = _load_key(pem)
    if key.public_key() not in owners:
        raise CertificateError("has a private key that matches none of its certificates")
    leaf = owners.index(key.public_key())
    if isinstance(digests[leaf], hashes.SHA1 | hashes.MD5):
        raise CertificateError("has a certificate signed with SHA-1 or MD5, which TLS clients reject")
    if host != ANY_HOST and host not in names[leaf] and "*." + host.partition(".")[2] not in names[leaf]:
        listed = ", ".join(map(ascii, names[leaf][:5])) or "no DNS name"
        raise CertificateError(f"has a certificate for {listed}, not for {host}")
    certificates.insert(0, certificates.pop(leaf))
    chain = b"".join(certificate.public_bytes(_PEM) for certificate in certificates).decode()
    start, end = (min(max(to_instant(time), 0), 2**63 - 1) for time in periods[leaf])
    return Bundle(chain, key_pem(key), start, end)


def renewal_id(chain: str) -> str:
    """Return the leaf's identifier for ACME renewal information (RFC 9773), or "" if it can have none."""
    leaf = x509.load_pem_x509_certificate(chain.encode())
    try:
        issuer = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
    except x509.ExtensionNotFound:
        return ""
    serial = leaf.serial_number.to_bytes(leaf.serial_number.bit_length() // 8 + 1, signed=True)
    return f"{base64url(issuer)}.{base64url(serial)}" if issuer else ""


def _dns_names(certificate: x509.Certificate) -> list[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    return [name.lower() for name in names.get_values_for_type(x509.DNSName)]


def certificate_builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, start: int, end: int
) -> x509.CertificateBuilder:
    """Begin a certificate for `key` that is valid from `start` to `end` (ns)."""
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(to_datetime(start))
        .not_valid_after(to_datetime(end))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _load_key(pem: str | bytes) -> SigningKey:
    data = pem.encode() if isinstance(pem, str) else pem
    try:
        # Validating an RSA key would block the leader for up to a second. It never computes with one.
        key = serialization.load_pem_private_key(data, None, unsafe_skip_rsa_key_validation=True)
    except TypeError:
        raise CertificateError("has a private key that is encrypted") from None
    except ValueError, UnsupportedAlgorithm:
        raise CertificateError("has no valid PEM private key") from None
    if isinstance(key, rsa.RSAPrivateKey) and key.key_size >= MIN_RSA_BITS:
        return key
    if isinstance(key, ec.EllipticCurvePrivateKey) and isinstance(key.curve, _CURVES):
        return key
    raise CertificateError(f"has a key that is neither ECDSA on a NIST curve nor RSA of {MIN_RSA_BITS}+ bits")


def key_pem(key: SigningKey) -> str:
    """Encode a private key, unencrypted."""
    return key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode()
