"""The proxy's certificate files. They are in tmpfs, and tell a restarted daemon what is being served."""

from __future__ import annotations

import hashlib
import json
import ssl
import time
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path

from swarmpy.features.routes.adapter.proxy.process import MasterProcess
from swarmpy.model.labels.routes import ANY_HOST
from swarmpy.model.routes import Certificates

_INDEX = "certificates.json"
_PLACEHOLDER = "placeholder.crt"


@dataclass(frozen=True, slots=True)
class StoredCertificates:
    """Each host's file, or why its certificate is unusable."""

    paths: dict[str, str] = field(default_factory=dict)
    unusable: dict[str, str] = field(default_factory=dict)
    thumbprint: str = ""


def load(process: MasterProcess) -> StoredCertificates:
    """Return what `store` last wrote."""
    with suppress(FileNotFoundError, ValueError, TypeError):
        return StoredCertificates(**json.loads((process.directory / _INDEX).read_bytes()))
    return StoredCertificates()


def store(process: MasterProcess, certificates: Certificates) -> StoredCertificates:
    """Replace the files. One unusable certificate would make HAProxy refuse its whole configuration, so
    such a host keeps its previous one, if it has any. Raises OSError.
    """
    previous = load(process)
    stored = StoredCertificates(thumbprint=certificates.acme_thumbprint)
    for host, pem in certificates.pems.items():
        path = process.directory / f"{hashlib.sha256(pem).hexdigest()[:32]}.pem"
        if path.exists() or not (problem := _problem(process.write("candidate", pem))):
            stored.paths[host] = str(path if path.exists() else process.write(path.name, pem))
            continue
        stored.unusable[host] = problem
        if host in previous.paths:
            stored.paths[host] = previous.paths[host]
    process.write(_INDEX, json.dumps(asdict(stored)).encode())
    for path in {process.directory / "candidate", *process.directory.glob("*.pem")}:
        if str(path) not in stored.paths.values():
            path.unlink(missing_ok=True)
    return stored


def with_placeholder(process: MasterProcess, stored: StoredCertificates) -> dict[str, str]:
    """Return each host's file, with an untrusted certificate for ANY_HOST unless it has one.

    A CDN that reaches the nodes only by HTTPS needs a handshake to forward an HTTP-01 challenge, and a load
    balancer needs one to ask for the node's health. Raises OSError.
    """
    path = process.directory / _PLACEHOLDER
    if not path.exists():
        from swarmpy.pki import server_certs

        now = time.time_ns()
        bundle = server_certs.issue(
            *server_certs.create_ca("swarmpy placeholder", now), "placeholder.invalid", now
        )
        process.write(_PLACEHOLDER, (bundle.chain + bundle.key).encode())
    return {ANY_HOST: str(path), **stored.paths}


def _problem(path: Path) -> str:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(path, password="")
    except ssl.SSLError as error:
        return f"it is not a PEM certificate chain with its unencrypted key ({error.reason or 'unreadable'})"
    return ""
