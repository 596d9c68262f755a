"""Root certificates during a CA rotation: validating a supplied root, and introducing one to joining hosts.

A join token pins one root, but in the middle of a rotation managers already present certificates of the next
one. The pinned root therefore signs the next one's PEM, and a joining host trusts both.
"""

import ssl
from collections.abc import Mapping
from contextlib import suppress

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa

from swarmpy.pki.ca import DAY, ROOT_LIFETIME, CertificateAuthority, SigningKey
from swarmpy.pki.certs import MANAGER, to_instant
from swarmpy.pki.errors import CertificateError
from swarmpy.pki.identity import NodeIdentity, client_context, is_issued_by, make_key_and_csr, server_context

MIN_ROOT_VALIDITY = 365 * DAY
MAX_PEM_BYTES = 16 * 1024
MIN_RSA_BITS, MAX_RSA_BITS = 2048, 8192
_ENDORSEMENT_CONTEXT = b"swarmpy next root 1\0"
_UNREADABLE = (ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension)


def load_supplied(cert_pem: bytes, key_pem: bytes, now: int) -> CertificateAuthority:
    """Validate an operator's root certificate and key, and return them in canonical form.

    Raises CertificateError, whose message never quotes the input.
    """
    if max(len(cert_pem), len(key_pem)) > MAX_PEM_BYTES:
        raise CertificateError(f"the CA certificate and its key must each be at most {MAX_PEM_BYTES} bytes")
    key = _read_key(key_pem)
    try:
        cert, *others = x509.load_pem_x509_certificates(cert_pem)
        if others:
            raise CertificateError("the CA certificate must be one certificate, not a chain or bundle")
        if cert.public_key() != key.public_key():
            raise CertificateError("the CA key does not belong to the CA certificate: check both files")
        _check_root(cert, now)
    except CertificateError:
        raise
    except (*_UNREADABLE, x509.UnsupportedGeneralNameType):
        raise CertificateError("cannot read the CA certificate: it must be X.509 in PEM format") from None
    encoding = serialization.Encoding.PEM
    authority = CertificateAuthority(
        cert.public_bytes(encoding),
        key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
    )
    _try_handshake(authority, now)
    return authority


def _read_key(pem: bytes) -> SigningKey:
    try:
        key = serialization.load_pem_private_key(pem, None)
    except TypeError:
        raise CertificateError("the CA key is encrypted: decrypt it first, with 'openssl pkey'") from None
    except ValueError, UnsupportedAlgorithm:
        raise CertificateError("cannot read the CA key: it must be a private key in PEM format") from None
    if isinstance(key, ec.EllipticCurvePrivateKey) and isinstance(key.curve, ec.SECP256R1 | ec.SECP384R1):
        return key
    if isinstance(key, rsa.RSAPrivateKey) and MIN_RSA_BITS <= key.key_size <= MAX_RSA_BITS:
        return key
    raise CertificateError(
        f"the CA key must be ECDSA P-256, ECDSA P-384, or RSA with {MIN_RSA_BITS} to {MAX_RSA_BITS} bits"
    )


def _check_root(cert: x509.Certificate, now: int) -> None:
    extensions = {type(item.value): item.value for item in cert.extensions}
    constraints = extensions.get(x509.BasicConstraints)
    if not isinstance(constraints, x509.BasicConstraints) or not constraints.ca:
        raise CertificateError("the certificate is not a CA certificate: it needs basicConstraints=CA:TRUE")
    if not is_issued_by(cert, cert):
        raise CertificateError("the CA certificate must be self-signed: intermediate CAs are not supported")
    if x509.SubjectKeyIdentifier not in extensions:
        raise CertificateError("the CA certificate has no key identifier: add subjectKeyIdentifier=hash")
    if x509.NameConstraints in extensions:
        raise CertificateError("the CA certificate has name constraints, which node IDs cannot satisfy")
    if now < to_instant(cert.not_valid_before_utc):
        raise CertificateError(
            f"the CA certificate is not valid before {cert.not_valid_before_utc:%Y-%m-%dT%H:%M:%SZ}: check "
            "the clocks"
        )
    if to_instant(cert.not_valid_after_utc) < now + MIN_ROOT_VALIDITY:
        raise CertificateError(
            f"the CA certificate is valid only until {cert.not_valid_after_utc:%Y-%m-%d}: use one that is "
            "valid for at least another year"
        )


def _try_handshake(authority: CertificateAuthority, now: int) -> None:
    """Run a mutual TLS handshake in memory, to catch whatever else OpenSSL would reject in this root."""
    key, csr = make_key_and_csr()
    certificate = authority.issue(csr, "trial", MANAGER, "trial", now, ROOT_LIFETIME)
    identity = NodeIdentity(certificate, key, authority.cert_pem)
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    client = client_context(identity).wrap_bio(to_client, to_server)
    server = server_context(identity).wrap_bio(to_server, to_client, server_side=True)
    try:
        for side in (client, server, client, server):
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLError as error:
        reason = getattr(error, "verify_message", None) or error.reason
        raise CertificateError(
            f"TLS rejects node certificates from this CA ({reason}): it must be allowed to sign server and "
            "client certificates"
        ) from None


def check_distinct(current_pem: bytes, new_pem: bytes) -> None:
    """Raise CertificateError unless the two roots can be told apart while nodes trust both."""
    current, new = (x509.load_pem_x509_certificate(pem) for pem in (current_pem, new_pem))
    identifiers = {
        cert.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value for cert in (current, new)
    }
    if current.public_key() == new.public_key() or len(identifiers) == 1:
        raise CertificateError("the new CA has the key or key identifier of the current one: use a new key")


def endorse(current: CertificateAuthority, next_pem: bytes) -> bytes:
    """Return the current root's signature of the next root."""
    _, key = current.load()
    message = _ENDORSEMENT_CONTEXT + next_pem
    if isinstance(key, rsa.RSAPrivateKey):
        return key.sign(message, padding.PKCS1v15(), hashes.SHA256())
    return key.sign(message, ec.ECDSA(hashes.SHA256()))


def with_endorsed_root(pinned_pem: bytes, reply: Mapping[str, object]) -> bytes:
    """Return the pinned root, followed by the next one if the `ca.bundle` reply names one.

    Raises CertificateError unless the pinned root has signed it.
    """
    next_pem = reply.get("next")
    signature = reply.get("endorsement")
    if not isinstance(next_pem, bytes) or not isinstance(signature, bytes):
        return pinned_pem
    message = _ENDORSEMENT_CONTEXT + next_pem
    with suppress(InvalidSignature, *_UNREADABLE):
        key = x509.load_pem_x509_certificate(pinned_pem).public_key()
        if isinstance(key, rsa.RSAPublicKey):
            key.verify(signature, message, padding.PKCS1v15(), hashes.SHA256())
            return pinned_pem + next_pem
        if isinstance(key, ec.EllipticCurvePublicKey):
            key.verify(signature, message, ec.ECDSA(hashes.SHA256()))
            return pinned_pem + next_pem
    raise CertificateError(
        "the manager announced a new root CA that the CA in the join token has not signed: check the address"
    )
