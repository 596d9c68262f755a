"""Three-member etcd cluster on loopback, with real processes, on-disk storage and mutual TLS between
peers.

It gets a minimal gRPC client, because on shared cores `grpcio` costs several times what it measures.
"""

import datetime
import ipaddress
import json
import shutil
import subprocess
import time
import urllib.request
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from tests.bench.puts import EtcdClient
from tests.bench.raft_members import ELECTION_TIMEOUT, free_ports, stop

MEMBERS = 3


def require() -> str:
    """Return the path of etcd. Raises SystemExit with an install hint if it is missing."""
    found = shutil.which("etcd")
    if found is None:
        raise SystemExit("etcd is required for the comparison: apt-get install etcd-server")
    return found


class Etcd:
    """Context manager for an etcd cluster in `folder`, with default settings."""

    name, client = "etcd", EtcdClient

    def __init__(self, folder: Path) -> None:
        self._directory = folder
        self._running: list[subprocess.Popen[bytes]] = []
        self._ports = free_ports(MEMBERS)

    def __enter__(self) -> Etcd:
        self._directory.mkdir()
        certificates(self._directory)
        peers = free_ports(MEMBERS)
        cluster = ",".join(f"m{number}=https://127.0.0.1:{port}" for number, port in enumerate(peers))
        for number, port in enumerate(peers):
            client, peer = f"http://127.0.0.1:{self._ports[number]}", f"https://127.0.0.1:{port}"
            log = (self._directory / f"m{number}.log").open("wb")
            self._running.append(subprocess.Popen([
                "setpriv", "--pdeathsig", "KILL", require(), "--name", f"m{number}",
                "--data-dir", str(self._directory / f"m{number}"),
                "--listen-client-urls", client, "--advertise-client-urls", client,
                "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
                "--initial-cluster", cluster, "--initial-cluster-state", "new", "--peer-client-cert-auth",
                "--peer-trusted-ca-file", str(self._directory / "ca.pem"),
                "--peer-cert-file", str(self._directory / "cert.pem"), "--peer-key-file", str(self._directory / "key.pem"),
            ], stdout=log, stderr=log, stdin=subprocess.DEVNULL, cwd=self._directory))  # fmt: skip
        return self

    def __exit__(self, *_: object) -> None:
        stop(self._running)

    def leader(self) -> int:
        """Return the leader's client port. Raises TimeoutError."""
        end = time.monotonic() + ELECTION_TIMEOUT
        while time.monotonic() < end:
            for port in self._ports:
                request = urllib.request.Request(f"http://127.0.0.1:{port}/v3/maintenance/status", b"{}")
                try:
                    with urllib.request.urlopen(request, timeout=2) as reply:
                        said = json.load(reply)
                except OSError:
                    continue
                if said.get("leader") == said["header"]["member_id"]:
                    return port
            time.sleep(0.1)
        raise TimeoutError(f"etcd did not elect a leader; see the logs in {self._directory}")


def certificates(directory: Path) -> None:
    """Write a CA and one certificate for all members, which share an address."""
    now = datetime.datetime.now(datetime.UTC)
    root_key, key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())

    def builder(name: str, public: ec.EllipticCurvePublicKey) -> x509.CertificateBuilder:
        made = x509.CertificateBuilder(issuer_name=_name("ca"), subject_name=_name(name), public_key=public)
        made = made.serial_number(x509.random_serial_number()).not_valid_before(
            now - datetime.timedelta(hours=1)
        )
        return made.not_valid_after(now + datetime.timedelta(days=1))

    root = builder("ca", root_key.public_key()).add_extension(
        x509.BasicConstraints(True, None), critical=True
    )
    leaf = builder("member", key.public_key())
    address = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
    leaf = leaf.add_extension(x509.SubjectAlternativeName([address]), critical=False)
    uses = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    leaf = leaf.add_extension(x509.ExtendedKeyUsage(uses), critical=False)
    pem = serialization.Encoding.PEM
    (directory / "ca.pem").write_bytes(root.sign(root_key, hashes.SHA256()).public_bytes(pem))
    (directory / "cert.pem").write_bytes(leaf.sign(root_key, hashes.SHA256()).public_bytes(pem))
    text = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (directory / "key.pem").write_bytes(text)


def _name(common: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common)])
