"""The proxy's certificate files. They are in tmpfs, and tell a restarted daemon what is being served.

A file is named for its host and content, so the names tell which certificates a running worker lacks.
"""

import asyncio
import hashlib
import json
import os
import re
import ssl
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path

from swarmpy.features.routes.adapter.proxy import runtime
from swarmpy.features.routes.adapter.proxy.config import CERTIFICATES_FILE, WORKER_SOCKET
from swarmpy.features.routes.adapter.proxy.process import MasterProcess
from swarmpy.features.routes.adapter.proxy.syntax import word
from swarmpy.model.labels.routes import ANY_HOST
from swarmpy.model.routes import Certificates
lazy from swarmpy.pki import server_certs

_INDEX = "certificates.json"
_PLACEHOLDER = "placeholder.crt"
_BLOCK = re.compile(r"-----BEGIN [A-Z ]+-----\n(?:[A-Za-z0-9+/=]+\n)+-----END [A-Z ]+-----\n")
MAX_PAYLOAD = 15_000
"""A certificate must fit into HAProxy's buffer to be loaded at run time."""
MAX_CHANGES = 100
"""Above this number, a reload loads certificates faster than the runtime API does. Only a worker that has no
certificates yet is reloaded for that reason, because several reloads in a row would end the streams of the
oldest worker.
"""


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
    present = {entry.path for entry in os.scandir(process.directory) if entry.name.endswith(".pem")}
    for host, pem in certificates.pems.items():
        name = f"{hashlib.sha256(host.encode() + pem).hexdigest()[:32]}.pem"
        path = f"{process.directory}/{name}"
        if path in present or not (problem := _problem(process.write("candidate", pem))):
            stored.paths[host] = path if path in present else str(process.write(name, pem))
            continue
        stored.unusable[host] = problem
        if host in previous.paths:
            stored.paths[host] = previous.paths[host]
    process.write(_INDEX, json.dumps(asdict(stored)).encode())
    for name in present - set(stored.paths.values()):
        Path(name).unlink(missing_ok=True)
    (process.directory / "candidate").unlink(missing_ok=True)
    return stored


def with_placeholder(process: MasterProcess, stored: StoredCertificates) -> dict[str, str]:
    """Return each host's file, with an untrusted certificate for ANY_HOST unless it has one.

    A CDN that reaches the nodes only by HTTPS needs a handshake to forward an HTTP-01 challenge, and a load
    balancer needs one to ask for the node's health. Raises OSError.
    """
    path = process.directory / _PLACEHOLDER
    if not path.exists():
        now = time.time_ns()
        bundle = server_certs.issue(
            *server_certs.create_ca("swarmpy placeholder", now), "placeholder.invalid", now
        )
        process.write(_PLACEHOLDER, (bundle.chain + bundle.key).encode())
    return {ANY_HOST: str(path), **stored.paths}


async def sync(directory: Path, paths: Mapping[str, str]) -> bool:
    """Give the current worker these hosts' files, and return whether it has them now. Raises ProxyError.

    The default certificate, for ANY_HOST, is left to a reload.
    """
    socket = directory / WORKER_SOCKET
    listing = directory / CERTIFICATES_FILE
    wanted = {path: host for host, path in paths.items() if host != ANY_HOST}
    present = parse_list(await runtime.ask(socket, f"show ssl crt-list {listing}"))
    if present == wanted.keys():
        return True
    if not present and len(wanted) > MAX_CHANGES:
        return False
    for path in sorted(wanted.keys() - present):
        pem = payload(await asyncio.to_thread(Path(path).read_bytes))
        if not 0 < len(pem) <= MAX_PAYLOAD:
            return False
        await runtime.ask(socket, f"new ssl cert {path}")
        await runtime.ask(socket, f"set ssl cert {path} <<\n{pem}")
        await runtime.ask(socket, f"commit ssl cert {path}")
        await runtime.ask(socket, f"add ssl crt-list {listing} <<\n{path} {word(wanted[path])}\n")
    if not wanted.keys() <= parse_list(await runtime.ask(socket, f"show ssl crt-list {listing}")):
        return False  # so no host loses its old certificate
    for path in sorted(present - wanted.keys()):
        await runtime.ask(socket, f"del ssl crt-list {listing} {word(path)}")
        await runtime.ask(socket, f"del ssl cert {path}")
    return parse_list(await runtime.ask(socket, f"show ssl crt-list {listing}")) == wanted.keys()


def parse_list(lines: Sequence[str]) -> set[str]:
    """Parse `show ssl crt-list` into the files, apart from the default one."""
    matches = (re.fullmatch(r"(/\S+) (?!default\.invalid$)\S+", line) for line in lines)
    return {match[1] for match in matches if match}


def payload(pem: bytes) -> str:
    """Return only the PEM blocks. An empty line would end the command, and let the rest run as commands."""
    lines = (line.strip() for line in pem.decode(errors="replace").split("\n"))
    return "".join(_BLOCK.findall("".join(f"{line}\n" for line in lines if line)))


def _problem(path: Path) -> str:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(path, password="")
    except ssl.SSLError as error:
        return f"it is not a PEM certificate chain with its unencrypted key ({error.reason or 'unreadable'})"
    return ""
