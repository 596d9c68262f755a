"""Certificates for routes: the internal CA's, and the reading of users' own."""

import subprocess
import time

import josepy
import pytest
from cryptography import x509
from cryptography.x509.verification import PolicyBuilder, Store

from swarmpy.pki import server_certs
from swarmpy.pki.errors import CertificateError

HOST = "shop.example.test"


@pytest.mark.parametrize("name", [HOST, "*.example.test"])
def test_the_internal_ca_passes_a_strict_verifier(name):
    root, key = server_certs.create_ca("internal", time.time_ns())
    leaf = x509.load_pem_x509_certificate(server_certs.issue(root, key, name, time.time_ns()).chain.encode())
    policy = PolicyBuilder().store(Store([x509.load_pem_x509_certificate(root.encode())]))
    assert len(policy.build_server_verifier(x509.DNSName(HOST)).verify(leaf, [])) == 2


def test_the_thumbprint_is_the_acme_librarys():
    key = server_certs.new_key()
    assert server_certs.thumbprint(key) == server_certs.base64url(
        josepy.JWKEC.load(key.encode()).thumbprint()
    )


def test_a_bundle_is_reordered_and_stripped_of_other_text():
    root, key = server_certs.create_ca("own", time.time_ns())
    issued = server_certs.issue(root, key, HOST, time.time_ns())
    text = f"\ufeffBag Attributes\n{issued.key}{root}\nsubject=x\n{issued.chain}".replace("\n", "\r\n")
    bundle = server_certs.read_bundle(text.encode(), HOST)
    assert (bundle.chain, bundle.key) == (issued.chain + root, issued.key)
    for data, message in (
        (issued.key, "no valid PEM certificate"),
        (issued.chain, "no valid PEM private key"),
        (issued.chain + key, "matches none"),
        (root + key, "for no DNS name"),
        (text * 100, "larger than"),
    ):
        with pytest.raises(CertificateError, match=message):
            server_certs.read_bundle(data.encode(), HOST)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("-nodes -newkey rsa:2048", ""),
        ("-nodes -newkey rsa:1024", "neither ECDSA"),
        ("-nodes -newkey ed25519", "neither ECDSA"),
        ("-nodes -newkey rsa:2048 -sha1", "SHA-1"),
        ("-passout pass:secret -newkey rsa:2048", "encrypted"),
    ],
)
def test_output_of_openssl(options, message):
    command = f"openssl req -x509 -subj /CN=x -addext subjectAltName=DNS:{HOST.upper()} -keyout - {options}"
    pem = subprocess.run(command.split(), capture_output=True, check=True).stdout
    if message:
        with pytest.raises(CertificateError, match=message):
            server_certs.read_bundle(pem, HOST)
    else:
        assert server_certs.read_bundle(pem, HOST).not_after > time.time_ns()
