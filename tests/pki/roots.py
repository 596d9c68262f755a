"""Root certificates as an operator might supply them."""

import datetime
from collections.abc import Sequence
from functools import cache
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

IS_CA = x509.BasicConstraints(ca=True, path_length=0)


@cache
def rsa_key(bits: int = 2048) -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, bits)


def make_root(
    key: Any = None,
    *,
    days: tuple[int, int] = (-3650, 3650),
    extensions: Sequence[x509.ExtensionType] = (IS_CA,),
    identifier: bool = True,
    signer: Any = None,
) -> tuple[bytes, bytes]:
    """Return a certificate and its key as PEM. `days` is the validity relative to today."""
    key = key or ec.generate_private_key(ec.SECP384R1())
    name, today = x509.Name.from_rfc4514_string("CN=Example Root"), datetime.datetime.now(datetime.UTC)
    start, end = (today + datetime.timedelta(days=count) for count in days)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
    builder = builder.not_valid_before(start).not_valid_after(end)
    for extension in extensions:
        builder = builder.add_extension(extension, critical=True)
    if identifier:
        builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
    pem = serialization.Encoding.PEM
    return (
        builder.sign(signer or key, hashes.SHA256()).public_bytes(pem),
        key.private_bytes(pem, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()),
    )
