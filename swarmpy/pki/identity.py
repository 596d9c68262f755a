"""A node's TLS identity: private key, certificate and trusted CA bundle.

The private key is never written to disk in cleartext. It is encrypted in one file with its certificate, so
both change atomically. It is passed to OpenSSL through a memfd, because `load_cert_chain` only reads files.
"""

import base64
import json
import os
import ssl
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from swarmpy import syscalls
from swarmpy.pki.ca import BACKDATE
from swarmpy.pki.certs import NodeCertificate, load_der, load_pem, to_instant
from swarmpy.pki.encryption import Encryptor, KeyStore
from swarmpy.pki.errors import CertificateError, EncryptionError, LockedError

IDENTITY_FILE = "pki/identity.sealed"
_AAD = b"swarmpy node identity 1"

PeerCheck = Callable[[NodeCertificate], None]


def make_key_and_csr() -> tuple[bytes, bytes]:
    """Generate an ECDSA P-256 key (unencrypted PKCS#8 PEM) and a CSR (PEM) signed with it.

    The CSR's subject is empty; the CA sets it.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    csr = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    return (
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        ),
        csr.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM),
    )


def renewal_time(certificate: NodeCertificate, jitter: float) -> int:
    """Return when to renew, in ns since the epoch: at 50 to 80% of the lifetime, for `jitter` in [0, 1).

    The jitter keeps nodes that joined together from renewing together.
    """
    issued = certificate.key_not_before + BACKDATE
    return issued + int((certificate.not_after - issued) * (0.5 + 0.3 * jitter))


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    """A node's certificate, key and CA bundle, in PEM. Replaced as a whole on renewal."""

    cert_pem: bytes
    key_pem: bytes = field(repr=False)
    bundle_pem: bytes = field(repr=False)

    @property
    def certificate(self) -> NodeCertificate:
        """The parsed certificate. Raises CertificateError."""
        return load_pem(self.cert_pem)

    @property
    def der(self) -> bytes:
        """The certificate as peers see it."""
        return x509.load_pem_x509_certificate(self.cert_pem).public_bytes(serialization.Encoding.DER)

    @property
    def ca_not_before(self) -> int:
        """Start of the CA's validity, in ns since the epoch. A clock that shows an earlier time is wrong."""
        return to_instant(x509.load_pem_x509_certificate(self.bundle_pem).not_valid_before_utc)

    def check(self, now: int) -> NodeCertificate:
        """Validate a new certificate against the key, the bundle and `now`, and return it.

        Raises CertificateError.
        """
        certificate = self.certificate
        certificate.check_time(now)
        certificate.check_issue_time(now)
        try:
            key = serialization.load_pem_private_key(self.key_pem, None)
            leaf, *chain = x509.load_pem_x509_certificates(self.cert_pem)
            issuers = [*chain, *x509.load_pem_x509_certificates(self.bundle_pem)]
            key_matches = leaf.public_key() == key.public_key()
        except (ValueError, TypeError, UnsupportedAlgorithm) as error:
            raise CertificateError(f"cannot read the node's identity: {error}") from error
        if not key_matches:
            raise CertificateError("the certificate does not match this node's private key")
        if not any(is_issued_by(leaf, issuer) for issuer in issuers):
            raise CertificateError("the certificate was not signed by the cluster's CA")
        return certificate

    def save(self, store: KeyStore, encryptor: Encryptor) -> None:
        """Encrypt the identity and write it atomically. Raises OSError."""
        parts = {"cert": self.cert_pem, "key": self.key_pem, "bundle": self.bundle_pem}
        text = json.dumps({name: base64.b64encode(pem).decode() for name, pem in parts.items()})
        store.mkdir(IDENTITY_FILE.rpartition("/")[0])
        store.replace(IDENTITY_FILE, encryptor.encrypt(text.encode(), _AAD))

    @classmethod
    def load(cls, store: KeyStore, encryptor: Encryptor) -> NodeIdentity:
        """Load a saved identity. Raises FileNotFoundError if the node never joined, or EncryptionError."""
        try:
            data = encryptor.decrypt(store.read(IDENTITY_FILE), _AAD)
        except LockedError:
            raise
        except EncryptionError as error:
            raise EncryptionError(
                f"cannot decrypt the node's identity in {IDENTITY_FILE} ({error}): leave with --force "
                "and join again"
            ) from error
        try:
            parts = {name: base64.b64decode(pem) for name, pem in json.loads(data).items()}
            return cls(parts["cert"], parts["key"], parts["bundle"])
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise EncryptionError("the node's identity file has an invalid format") from error


class IdentityHolder:
    """The current identity and its TLS contexts. A renewal swaps them without affecting open connections.

    The same context objects are returned until the next swap, so they can key a connection pool.
    """

    def __init__(self, initial: NodeIdentity) -> None:
        self._activate(initial)

    def _activate(self, identity: NodeIdentity) -> None:
        certificate = identity.certificate
        server = server_context(identity)
        client = client_context(identity)
        self._current = identity
        self._certificate = certificate
        self._server = server
        self._client = client

    @property
    def current(self) -> NodeIdentity:
        """The current identity."""
        return self._current

    @property
    def certificate(self) -> NodeCertificate:
        """The current certificate, parsed."""
        return self._certificate

    @property
    def node_id(self) -> str:
        """This node's ID."""
        return self._certificate.node_id

    @property
    def cluster_id(self) -> str:
        """The ID of this node's cluster."""
        return self._certificate.cluster_id

    def swap(self, renewed: NodeIdentity) -> None:
        """Use `renewed` for new connections. Raises CertificateError if it belongs to another node."""
        certificate = renewed.certificate
        if (certificate.node_id, certificate.cluster_id) != (self.node_id, self.cluster_id):
            raise CertificateError(
                f"the renewed certificate is for node {certificate.node_id} of cluster "
                f"{certificate.cluster_id}, not for this node"
            )
        self._activate(renewed)

    def trusts(self, der: bytes) -> bool:
        """Return whether a currently trusted root signed this certificate of a peer."""
        return is_trusted(der, self._current.bundle_pem)

    def server_context(self) -> ssl.SSLContext:
        """Return the TLS context for new inbound connections."""
        return self._server

    def client_context(self) -> ssl.SSLContext:
        """Return the TLS context for new outbound connections."""
        return self._client


def server_context(identity: NodeIdentity) -> ssl.SSLContext:
    """Create a TLS 1.3 server context. Client certificates are optional, to allow bootstrap calls.

    The handshake fails if a presented certificate is outside its validity period or does not chain to the
    cluster's CA.
    """
    context = base_context(ssl.PROTOCOL_TLS_SERVER)
    # Disable session resumption, so that every connection verifies the certificate.
    context.num_tickets = 0
    context.verify_mode = ssl.CERT_OPTIONAL
    _load_ca_bundle(context, identity.bundle_pem)
    load_key(context, identity.cert_pem, identity.key_pem)
    return context


def client_context(identity: NodeIdentity) -> ssl.SSLContext:
    """Create a TLS 1.3 client context that presents our certificate and requires a manager of our cluster.

    Nodes are identified by cluster, role and ID, not by hostname. The server is verified during the
    handshake, before any application data is sent.
    """
    cluster_id = identity.certificate.cluster_id

    def check(certificate: NodeCertificate) -> None:
        certificate.check_cluster(cluster_id)
        certificate.check_manager()

    context = bootstrap_context(identity.bundle_pem, check)
    load_key(context, identity.cert_pem, identity.key_pem)
    return context


def bootstrap_context(bundle_pem: bytes, check: PeerCheck = NodeCertificate.check_manager) -> ssl.SSLContext:
    """Create a TLS 1.3 client context without a certificate. The server must be a manager under this CA."""
    context = base_context(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    _load_ca_bundle(context, bundle_pem)
    context.sslobject_class = _verifying_ssl_object(check)
    return context


def unverified_context() -> ssl.SSLContext:
    """Create a TLS 1.3 client context without verification. Only for fetching a CA bundle pinned by a
    token.
    """
    context = base_context(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def base_context(protocol: int) -> ssl.SSLContext:
    """Create a TLS 1.3 context that uses P-256 for key exchange.

    That costs a third as much as OpenSSL's default, X25519, and runs on the manager's event loop for every
    connection.
    """
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_ecdh_curve("prime256v1")
    return context


def _verifying_ssl_object(check: PeerCheck) -> type[ssl.SSLObject]:
    class VerifyingSSLObject(ssl.SSLObject):
        """A TLS connection whose handshake fails unless `check` accepts the peer's certificate."""

        def do_handshake(self) -> None:
            super().do_handshake()
            try:
                check(load_der(self.getpeercert(binary_form=True) or b""))
            except CertificateError as error:
                raise ssl.SSLCertVerificationError(str(error)) from error

    return VerifyingSSLObject


def _load_ca_bundle(context: ssl.SSLContext, bundle_pem: bytes) -> None:
    try:
        context.load_verify_locations(cadata=bundle_pem.decode("ascii"))
    except (ssl.SSLError, ValueError) as error:
        raise CertificateError(f"cannot read the CA bundle: {error}") from error


def load_key(context: ssl.SSLContext, cert_pem: bytes, key_pem: bytes) -> None:
    """Give the context its certificate and key, without writing them to a disk."""
    fd = syscalls.memfd_create("swarmpy-identity")
    try:
        text = cert_pem + b"\n" + key_pem
        while text:
            text = text[os.write(fd, text) :]
        context.load_cert_chain(f"/proc/self/fd/{fd}")
    except ssl.SSLError as error:
        raise CertificateError(f"cannot load the node's key and certificate: {error}") from error
    finally:
        os.close(fd)


@lru_cache(maxsize=1024)
def is_trusted(der: bytes, bundle_pem: bytes) -> bool:
    """Return whether a root in the bundle signed this DER certificate. Cached, as every call is checked."""
    leaf = x509.load_der_x509_certificate(der)
    return any(is_issued_by(leaf, root) for root in x509.load_pem_x509_certificates(bundle_pem))


def is_issued_by(leaf: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Return whether `issuer` signed `leaf`."""
    try:
        leaf.verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True
