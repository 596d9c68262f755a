"""Fuzz targets: the parsers of untrusted input and their contracts.

A target is a strategy and a check. The check catches the parser's declared exceptions and asserts properties
of any accepted input; any other exception is a failure.
"""

import asyncio
import hashlib
import io
import json
import math
import re
import shlex
import ssl
import tarfile
import tempfile
import warnings
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

import msgpack
import msgspec
from hypothesis import strategies as st

from swarmpy.adapters.linux.h2c_probe import Http2Exchange
from swarmpy.adapters.linux.http_probe import Http1Exchange
from swarmpy.adapters.nftables import conflicts
from swarmpy.adapters.raft.consensus import messages as raft_messages
from swarmpy.adapters.raft.entries import Membership
from swarmpy.adapters.raft.storage.frames import CorruptError, FrameWriter, read_frames
from swarmpy.adapters.raft.storage.snapshots import Snapshot
from swarmpy.adapters.raft.storage.store import replay
from swarmpy.adapters.wire import codec as wire_codec
from swarmpy.adapters.wire.channel import parse_credit
from swarmpy.adapters.wire.errors import parse_address
from swarmpy.api import filters as api_filters
from swarmpy.api import request as api_body
from swarmpy.api.context import parse_version
from swarmpy.api.errors import HttpError
from swarmpy.api.proxy.passthrough import is_cluster_request, with_connection_close
from swarmpy.api.resources.events import parse_time_filter
from swarmpy.cli.commands.system.events import parse_time
from swarmpy.cli.commands.task_access import archive as task_archive
from swarmpy.cli.commands.task_access.copy import split_argument
from swarmpy.cli.commands.task_access.port_forward import parse_ports
from swarmpy.cli.format import template as cli_template
from swarmpy.cli.parser import structured_values, values
from swarmpy.cli.parser.definitions import CommandError, FlagType
from swarmpy.cli.parser.times import parse_range
from swarmpy.client import context_file, http1, tcp
from swarmpy.client.frames import split_frames
from swarmpy.client.ssh import address as ssh_address
from swarmpy.client.ssh import multiplexer
from swarmpy.compose import (
    ComposeError,
    command_lines,
    convert,
    envfile,
    equivalents,
    interpolation,
    load,
    placeholders,
    schema,
)
from swarmpy.compose.context import Context
from swarmpy.features.addresses.adapter.vrrp import packets as survey_packets
from swarmpy.features.addresses.plan import public_addresses
from swarmpy.features.git.adapter import lfs
from swarmpy.features.git.plan import classic, dockerfile, path_volumes
from swarmpy.features.git.plan import settings as git_settings
from swarmpy.features.history.adapter import chunks as log_chunks
from swarmpy.features.history.adapter import json_file
from swarmpy.features.history.plan import request_lines
from swarmpy.features.images.adapter import layers, overlay2
from swarmpy.features.images.adapter.archive import unpack
from swarmpy.features.images.adapter.store import FileBlobStore
from swarmpy.features.images.api.upload import BodyReader
from swarmpy.features.images.cli import dockerignore
from swarmpy.features.images.cli.upload import read_export
from swarmpy.features.images.plan import instructions
from swarmpy.features.maintenance.plan import pins
from swarmpy.features.maintenance.plan.order import Refusal
from swarmpy.features.memory.adapter import KernelMemory
from swarmpy.features.replication.adapter import status as drbd_states
from swarmpy.features.routes.adapter.proxy import access_log as proxy_log
from swarmpy.features.routes.adapter.proxy import certificates as proxy_certificates
from swarmpy.features.routes.adapter.proxy import config as proxy_files
from swarmpy.features.routes.adapter.proxy import hosts as proxy_hosts
from swarmpy.features.routes.adapter.proxy import runtime as proxy_runtime
from swarmpy.features.routes.adapter.proxy import servers as proxy_servers
from swarmpy.features.routes.adapter.proxy import sessions as proxy_sessions
from swarmpy.features.routes.port.proxy import ProxyError
from swarmpy.features.snapshots.adapter.restic import keys, rclone
from swarmpy.features.snapshots.streams.cluster import unpack_blobs
from swarmpy.features.users.cli.table import parse_lifetime
from swarmpy.features.wireguard.adapter import userspace as wireguard_go
from swarmpy.gotemplate.errors import TemplateError
from swarmpy.host import installation
from swarmpy.host.changes import InstallError, Write
from swarmpy.host.processes import parse_replaced
from swarmpy.lab import layout
from swarmpy.lab.errors import LabError
from swarmpy.model import (
    acme,
    api_calls,
    bundles,
    choices,
    codec,
    compression,
    grants,
    messages,
    platforms,
    project_mounts,
    restic,
    status_text,
    user_tokens,
)
from swarmpy.model.audit import format_line
from swarmpy.model.commands import AnyCommand, decode_command
from swarmpy.model.errors import ClusterError, FailedPrecondition, InvalidArgument
from swarmpy.model.labels import (
    autoscale,
    canary,
    checkpoints,
    dependencies,
    devices,
    disks,
    engine_options,
    forward_auth,
    lifecycle_hooks,
    namespaces,
    private_files,
    rebalance,
    reboot,
    releases,
    replication,
    routes,
)
from swarmpy.model.labels import cron as schedule
from swarmpy.model.labels import history as history_labels
from swarmpy.model.labels.volumes import FROM_LABEL, parse_leave, parse_lenders
from swarmpy.model.network import fixed, tunnels
from swarmpy.model.objects import Blob, Cluster, Image, Repository, StackSettings
from swarmpy.model.proxy_labels import protection, traefik_rules
from swarmpy.model.proxy_labels import services as proxy_labels
from swarmpy.model.route_probes import GRPC_HEALTH_PATH, Probe
from swarmpy.model.routes import Backend, CanaryServers, ProxyConfig
from swarmpy.model.snapshots import Part
from swarmpy.model.specs import ContainerSpec, compact_json, network_view, node_view, service_view, swarm_view
from swarmpy.model.specs.dns_provider import read_dns_provider
from swarmpy.model.streams import kept_logs
from swarmpy.model.streams.access_log import AccessEntry
from swarmpy.pki import backup, ca, certs, identity, roots, tokens
from swarmpy.pki import server_certs as route_pki
from swarmpy.pki.encryption import PlaintextEncryptor
from swarmpy.pki.errors import CertificateError, CsrError, TokenError
from swarmpy.plan import template
from swarmpy.plan.settings import changes as settings_changes
from swarmpy.ports import TransportError
from swarmpy.state import serialization
from swarmpy.state.changes import Batch
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams import backup_file
from swarmpy.web.logs import LogParser
from tests.features.images.exports import TAR_SPLIT, export, write_overlay2
from tests.fuzz import auth_answers
from tests.fuzz.bytes_ import (
    BODIES,
    JSON_BYTES,
    JSON_TEXTS,
    MSGPACK_LIKE,
    PLAIN,
    corrupted,
    packed,
    values_of,
)

PLAIN_TYPES = (type(None), bool, int, float, str, bytes)


@dataclass(frozen=True)
class Target:
    """A strategy, and a check that is called with each value drawn from it."""

    name: str
    strategy: st.SearchStrategy[Any]
    check: Callable[[Any], None]


TARGETS: list[Target] = []


def target(strategy: st.SearchStrategy[Any]) -> Callable[[Callable[[Any], None]], Callable[[Any], None]]:
    """Register the function as the check of a target."""

    def register(check: Callable[[Any], None]) -> Callable[[Any], None]:
        TARGETS.append(Target(check.__name__, strategy, check))
        return check

    return register


def is_plain(value: Any) -> bool:
    """Return whether `value` contains only the types allowed in an RPC body."""
    if isinstance(value, list | tuple):
        return all(map(is_plain, value))
    if isinstance(value, dict):
        return all(is_plain(key) and is_plain(item) for key, item in value.items())
    return type(value) in PLAIN_TYPES


# ---- backups

_BACKUP_TEXT = bytes(
    backup_file.encode(ClusterState(cluster=Cluster(id="c")), backup_file.Manifest(1, "0.2.0"))
)
_BACKUP = bytes(backup.encrypt(_BACKUP_TEXT, "passphrase", bytes(32), backup.Cost(1, 1, 1)))


@target(corrupted(_BACKUP) | corrupted(_BACKUP[:-32]).map(lambda body: body + hashlib.sha256(body).digest()))
def backup_files(data: bytes) -> None:
    """Only the original opens, even if the checksum was made to match."""
    with suppress(backup.BackupError):
        assert (backup.decrypt(data, "passphrase"), data) == (_BACKUP_TEXT, _BACKUP)


@target(corrupted(_BACKUP_TEXT) | st.binary(max_size=40))
def backup_plaintexts(data: bytes) -> None:
    with suppress(backup.BackupError):
        assert backup_file.decode(data).state.cluster is not None


# ---- image archives


@target(st.lists(st.tuples(st.integers(-12_000, 1_500), st.binary(max_size=8)), max_size=3))
def image_archives(edits: list[tuple[int, bytes]]) -> None:
    """An export is refused and leaves no file, or exactly its image's blobs are stored."""
    data = bytearray(export())
    for offset, replacement in edits:
        data[offset : offset + len(replacement)] = replacement
    with tempfile.TemporaryDirectory() as directory:
        try:
            blobs = unpack(io.BytesIO(data), FileBlobStore(Path(directory, "store"))).blobs
        except FailedPrecondition:
            blobs = ()
        stored = {f"sha256:{path.name}" for path in Path(directory).rglob("*") if path.is_file()}
        assert stored == {blob.digest for blob in blobs}


_BLOB = Blob(f"sha256:{hashlib.sha256(b'layer').hexdigest()}", 5)
_BLOB_ENTRY = tarfile.TarInfo(_BLOB.digest.replace(":", "/"))
_BLOB_ENTRY.size = _BLOB.size


@target(corrupted(_BLOB_ENTRY.tobuf(tarfile.GNU_FORMAT) + b"layer".ljust(3 * tarfile.BLOCKSIZE, b"\0")))
def snapshot_images(data: bytes) -> None:
    """Whatever is stored is a wanted blob, with its own content."""

    async def chunks() -> AsyncIterator[bytes]:
        yield data

    with tempfile.TemporaryDirectory() as directory:
        store = FileBlobStore(Path(directory, "store"))
        with suppress(ClusterError):
            asyncio.run(unpack_blobs(chunks(), {_BLOB.digest: _BLOB.size}, store, _ignore))
        stored = {(path.name, path.read_bytes()) for path in Path(directory).rglob("*") if path.is_file()}
        assert stored <= {(_BLOB.digest.removeprefix("sha256:"), b"layer")}


async def _ignore(_size: int) -> None:
    pass


@target(corrupted(TAR_SPLIT))
def image_layer_indexes(index: bytes) -> None:
    """A layer is read from the Engine's directory exactly, or not at all."""
    with tempfile.TemporaryDirectory() as directory:
        root, store = Path(directory), FileBlobStore(Path(directory, "store"))
        if image := overlay2.export(root, write_overlay2(root, index), store, lambda _: None):
            assert store.path(image.layers[0].digest).read_bytes() == b"<content>"


# ---- RPC transport


@target(packed(PLAIN))
def wire_values(data: bytes) -> None:
    try:
        value = wire_codec.unpack(data)
    except wire_codec.FrameError:
        return
    assert is_plain(value), value
    again = wire_codec.unpack(wire_codec.pack(value))
    assert wire_codec.pack(again) == wire_codec.pack(value)


@target(BODIES)
def wire_bodies_round_trip(body: dict[str, Any]) -> None:
    assert wire_codec.unpack_body(wire_codec.pack(body)) == body


@target(packed(st.tuples(st.integers(-1, 6), PLAIN, PLAIN) | st.lists(PLAIN, max_size=4)))
def wire_frames(data: bytes) -> None:
    try:
        kind, rest = wire_codec.unpack_frame(data)
        assert type(kind) is int
        if kind == wire_codec.REJECT and rest:
            error = wire_codec.error_from_body(wire_codec.as_body(rest[0]))
            assert isinstance(error.message, str)
            assert isinstance(error.data, dict)
        elif rest:
            assert 0 < parse_credit(rest[0]) <= 2**30
    except wire_codec.FrameError:
        return


@target(st.text(max_size=40) | st.from_regex(r"\A[\[\]0-9a-z.:%-]{0,20}:[0-9²٣_+-]{0,7}\Z"))
def wire_addresses(text: str) -> None:
    try:
        _, port = parse_address(text)
    except TransportError:
        return
    assert 0 <= port < 65536


# ---- Raft

_NUMBERS = st.integers(-1, 3) | st.sampled_from([2**62 - 1, 2**62, 2**64 - 1])
_FIELDS = {name: dict(fields) for name, fields in raft_messages.SCHEMAS.items()}
_ENTRIES = st.lists(st.tuples(st.binary(max_size=5), _NUMBERS).map(list) | PLAIN, max_size=4)


@st.composite
def _raft_body(draw: st.DrawFn) -> dict[str, Any]:
    kind = draw(st.sampled_from(sorted(_FIELDS)))
    values_ = _NUMBERS | st.booleans() | st.binary(max_size=5) | _ENTRIES | PLAIN
    body: dict[str, Any] = {name: draw(values_) for name in _FIELDS[kind]}
    body["type"] = kind
    for _ in range(draw(st.integers(0, 1))):
        body.pop(draw(st.sampled_from(sorted(body))))
    return body


@target(_raft_body() | BODIES)
def raft_bodies(body: dict[str, Any]) -> None:
    found = raft_messages.validate(body)
    if found is not None:
        assert found.items() <= body.items()
        for name in _FIELDS[found["type"]]:
            if "term" in name.lower() or "index" in name.lower() or name == "seq":
                assert 0 <= found[name] < 2**62


_CONTEXT = b"fuzzed"
_PAYLOADS = [b"first" * 10, b"", b"x" * 1500, bytes(600), b"last"]


def _file() -> bytes:
    writer = FrameWriter(PlaintextEncryptor(), _CONTEXT)
    return b"".join(map(writer.frame, _PAYLOADS))


@target(corrupted(_file()) | st.binary(max_size=600))
def raft_frames(data: bytes) -> None:
    """A corrupt file is either rejected or yields a prefix of what was written."""
    try:
        for number, payload, _ in read_frames(data, PlaintextEncryptor(), _CONTEXT, file_name="file"):
            assert payload == _PAYLOADS[number]
    except CorruptError as error:
        assert "file is corrupt" in str(error)


_RECORDS = st.lists(
    st.one_of(
        st.tuples(st.just(1), _NUMBERS, _NUMBERS, st.binary(max_size=6)),
        st.tuples(st.just(2), _NUMBERS),
        st.tuples(st.just(3), _NUMBERS, st.none() | st.text(max_size=3)),
        st.lists(PLAIN, max_size=4),
        PLAIN,
    ).map(lambda record: list(record) if isinstance(record, tuple) else record),
    max_size=6,
)
_BASES = st.tuples(
    st.just(1), st.just("m1"), st.integers(0, 2), _NUMBERS, st.none() | st.text(max_size=3), _NUMBERS
)


@target(
    st.lists(
        st.builds(lambda base, rest: bytes(msgpack.packb([list(base), *rest])), _BASES, _RECORDS)
        | _RECORDS.map(lambda records: bytes(msgpack.packb(records)))
        | MSGPACK_LIKE,
        max_size=3,
    )
)
def journal_records(payloads: list[bytes]) -> None:
    try:
        image = replay("journal", "m1", enumerate(payloads))
    except CorruptError:
        return
    indexes = [index for _, index, _ in image.entries]
    assert indexes == list(range(indexes[0], indexes[0] + len(indexes)))
    assert [term for _, _, term in image.entries] == sorted(term for _, _, term in image.entries)
    assert all(type(command) is bytes for command, _, _ in image.entries)


_MEMBERS = st.lists(
    st.tuples(st.text(max_size=4), st.text(max_size=4), st.booleans()).map(list) | PLAIN, max_size=3
)
_MEMBERSHIPS = st.fixed_dictionaries(
    {"members": _MEMBERS | PLAIN, "removed": st.lists(PLAIN, max_size=2) | PLAIN}
)


@target(
    packed(st.tuples(st.just(1) | PLAIN, _NUMBERS, _NUMBERS, _MEMBERSHIPS | PLAIN, st.binary(max_size=5)))
)
def raft_snapshots(blob: bytes) -> None:
    try:
        found = Snapshot.from_blob(blob)
    except ValueError:
        return
    assert Snapshot.from_blob(found.to_blob()) == found


@target(packed(_MEMBERSHIPS).map(lambda data: b"\x02" + data) | st.binary(max_size=30))
def raft_memberships(entry: bytes) -> None:
    try:
        found = Membership.from_entry(entry)
    except ValueError:
        return
    if found is not None:
        assert Membership.from_entry(found.to_entry()) == found


# ---- model

_COMMANDS = values_of(AnyCommand)
_AGENT_MESSAGES = values_of(messages.AgentMessage)
_LEADER_MESSAGES = values_of(messages.LeaderMessage)


@target(_COMMANDS)
def commands_round_trip(command: Any) -> None:
    assert decode_command(codec.encode(command)) == command


@target(_COMMANDS.map(codec.encode).flatmap(corrupted) | packed(BODIES))
def commands(data: bytes) -> None:
    try:
        found = decode_command(data)
    except codec.CodecError:
        return
    assert decode_command(codec.encode(found)) == found


@target(values_of(Batch).map(codec.encode).flatmap(corrupted) | packed(BODIES))
def batches(data: bytes) -> None:
    try:
        found = codec.decode(Batch, data)
    except codec.CodecError:
        return
    assert codec.decode(Batch, codec.encode(found)) == found


def _state(parts: list[serialization.SnapshotChunk]) -> bytes:
    encoded = map(codec.encode, parts)
    return serialization.MAGIC + b"".join(len(item).to_bytes(4, "big") + item for item in encoded)


@target(
    st.lists(values_of(serialization.SnapshotChunk), max_size=3).map(_state).flatmap(corrupted) | MSGPACK_LIKE
)
def states(data: bytes) -> None:
    """Any state that loads survives a round trip."""
    try:
        found = serialization.save(serialization.load(data))
    except codec.CodecError:
        return
    assert serialization.save(serialization.load(found)) == found


@target(_AGENT_MESSAGES)
def messages_up_round_trip(message: Any) -> None:
    body = wire_codec.unpack_body(wire_codec.pack(messages.to_body(message)))
    assert messages.decode_agent_message(body) == message


@target(_LEADER_MESSAGES)
def messages_down_round_trip(message: Any) -> None:
    body = wire_codec.unpack_body(wire_codec.pack(messages.to_body(message)))
    assert messages.decode_leader_message(body) == message


@st.composite
def _mutated_body(draw: st.DrawFn) -> dict[str, Any]:
    """Draw a message body with one field, possibly nested, replaced by an arbitrary value."""
    body: dict[str, Any] = messages.to_body(
        draw(_AGENT_MESSAGES | _LEADER_MESSAGES | values_of(messages.Hello))
    )
    inner: Any = body
    for _ in range(draw(st.integers(0, 2))):
        below = [
            item
            for item in (inner.values() if isinstance(inner, dict) else inner)
            if item and isinstance(item, dict | list)
        ]
        if below:
            inner = draw(st.sampled_from(below))
    if isinstance(inner, dict) and inner:
        inner[draw(st.sampled_from(sorted(inner)))] = draw(PLAIN)
    elif isinstance(inner, list) and inner:
        inner[0] = draw(PLAIN)
    return body


@target(_mutated_body() | BODIES)
def agents_messages(body: dict[str, Any]) -> None:
    for read in (messages.decode_hello, messages.decode_agent_message, messages.decode_leader_message):
        try:
            found = read(body)
        except ValueError:
            continue
        if isinstance(found, messages.StreamRequest):  # its parameters are untyped, and bytes become text
            found = msgspec.structs.replace(found, params=msgspec.to_builtins(found.params))
        assert found is None or read(messages.to_body(found)) == found


@target(JSON_TEXTS)
def stored_specs(text: str) -> None:
    for view in (service_view, node_view, swarm_view, network_view):
        try:
            view(text)
        except InvalidArgument:
            continue


# ---- PKI

_AUTHORITY = ca.CertificateAuthority.create(1_700_000_000_000_000_000)
_KEY, _CSR = identity.make_key_and_csr()
_CERT = _AUTHORITY.issue(_CSR, "n1", "manager", "c1", 1_700_000_000_000_000_000)
_TOKENS = {role: tokens.make_token(_AUTHORITY.digest()) for role in ("worker", "manager")}


def _pem(kind: str, data: bytes) -> bytes:
    import base64

    return (
        f"-----BEGIN {kind}-----\n".encode() + base64.encodebytes(data) + f"-----END {kind}-----\n".encode()
    )


def _der(pem: bytes) -> bytes:
    import base64

    return base64.b64decode(b"".join(line for line in pem.splitlines() if not line.startswith(b"---")))


@target(
    corrupted(_CSR)
    | corrupted(_der(_CSR)).map(lambda der: _pem("CERTIFICATE REQUEST", der))
    | st.binary(max_size=99)
)
def certificate_requests(pem: bytes) -> None:
    try:
        issued = _AUTHORITY.issue(pem, "n1", "worker", "c1", 1_700_000_000_000_000_000)
    except CsrError:
        return
    found = certs.load_pem(issued)
    assert (found.node_id, found.role, found.cluster_id) == ("n1", "worker", "c1")
    assert found.names == {"n1", "swarm-worker"}


@target(
    corrupted(_CERT)
    | corrupted(_der(_CERT)).map(lambda der: _pem("CERTIFICATE", der))
    | st.binary(max_size=99)
)
def certificates(pem: bytes) -> None:
    for read in (certs.load_pem, certs.load_der, lambda pem: certs.load_der(_der_or(pem))):
        try:
            found = read(pem)
        except CertificateError:
            continue
        assert found.role in ("worker", "manager")


@target(corrupted(tokens.unlock_key_text(bytes(range(32))).encode()).map(lambda data: data.decode("latin-1")))
def unlock_keys(text: str) -> None:
    try:
        key = tokens.parse_unlock_key(text)
    except TokenError:
        return
    assert tokens.parse_unlock_key(tokens.unlock_key_text(key)) == key


def _der_or(pem: bytes) -> bytes:
    try:
        return _der(pem)
    except ValueError:
        return pem


@target(
    corrupted(_AUTHORITY.cert_pem)
    | corrupted(_der(_AUTHORITY.cert_pem)).map(lambda der: _pem("CERTIFICATE", der))
    | corrupted(_der(_AUTHORITY.key_pem)).map(lambda der: _pem("PRIVATE KEY", der))
)
def supplied_roots(pem: bytes) -> None:
    for cert, key in ((pem, _AUTHORITY.key_pem), (_AUTHORITY.cert_pem, pem)):
        try:
            loaded = roots.load_supplied(cert, key, 1_700_000_000_000_000_000)
        except CertificateError:
            continue
        assert b"PRIVATE KEY" not in loaded.cert_pem


@target(corrupted(_AUTHORITY.cert_pem + _KEY))
def identities(pem: bytes) -> None:
    for parts in ((pem, _KEY, _AUTHORITY.cert_pem), (_CERT, pem, _AUTHORITY.cert_pem), (_CERT, _KEY, pem)):
        try:
            identity.NodeIdentity(*parts).check(1_700_000_001_000_000_000)
        except CertificateError:
            continue


@target(
    st.sampled_from(sorted(_TOKENS.values()))
    .map(str.encode)
    .flatmap(corrupted)
    .map(lambda data: data.decode("latin-1"))
    | st.from_regex(r"\ASWMTKN-1-[0-9a-z]{50}-[0-9a-z]{25}\Z")
    | st.text(max_size=90)
)
def join_tokens(text: str) -> None:
    try:
        assert tokens.parse_token(text).text() == text
        role = tokens.role_of_token(text, _TOKENS)
        assert _TOKENS[role] == text
    except TokenError as error:
        assert "\n" not in str(error)
        assert len(text) < 20 or text not in str(error)  # shorter text may occur in the message by chance


# ---- API


@target(JSON_BYTES)
def api_objects(data: bytes) -> None:
    try:
        found = api_body.parse_object(data)
    except HttpError as error:
        assert error.status == 400
        return
    stored = compact_json(found)
    assert json.loads(stored, parse_constant=_never) == found
    stored.encode()
    for view in (service_view, node_view, swarm_view, network_view):
        try:
            view(stored)
        except InvalidArgument as rejection:
            rejection.message.encode()
    msgspec.json.decode(stored)


def _never(name: str) -> Any:
    raise AssertionError(f"{name} was stored")


@target(JSON_TEXTS | st.text(max_size=40))
def api_filter_texts(text: str) -> None:
    try:
        found = api_filters.parse(text)
        found.restrict_to(("name", "id", "label", "role", "node", "service", "mode"))
        found.choices("role", ("worker", "manager"))
    except HttpError as error:
        assert error.status in (400, 500)
        return
    assert all(isinstance(item, str) for key in found.by_key for item in found.get(key))
    found.match_prefix("name", "web")
    found.match_labels("label", {"a": "b"})


@target(st.text(max_size=40) | st.from_regex(r"\A-?[0-9٣]{0,25}(\.[0-9²]{0,25})?\Z"))
def api_timestamps(text: str) -> None:
    try:
        found = parse_time_filter(text, "since")
    except HttpError as error:
        assert error.status == 400
        return
    assert found is None or abs(found) < 10**21


@target(st.from_regex(r"\A[0-9.]{1,30}\Z") | st.sampled_from(["9" * 5000, "." * 5000, "1." + "4" * 6000]))
def api_versions(text: str) -> None:
    found = parse_version(text)
    assert found == parse_version(text + ".0")
    assert (found >= (1, 42)) is (not found < (1, 42))


_HEADERS = st.lists(
    st.tuples(
        st.sampled_from([b"Connection", b"connection", b"Upgrade", b"Host", b"X"]),
        st.sampled_from([b"close", b"keep-alive", b"Upgrade", b"tcp", b"", b"a, b", b"\xff"]),
    ),
    max_size=5,
)


@target(
    st.tuples(st.binary(max_size=20).filter(lambda line: b"\r" not in line and b"\n" not in line), _HEADERS)
)
def front_door(parts: tuple[bytes, list[tuple[bytes, bytes]]]) -> None:
    line, headers = parts
    head = b"\r\n".join([line, *(name + b": " + value for name, value in headers), b"", b""])
    asked = with_connection_close(head)
    assert asked.endswith(b"\r\n\r\n")
    assert asked.count(b"\r\n\r\n") == 1
    connection = [item for item in asked.lower().split(b"\r\n") if item.startswith(b"connection:")]
    if b"upgrade:" not in asked.lower():
        assert connection == [b"connection: close"]
    is_cluster_request("GET", line.decode("latin-1"))


# ---- CLI

_FLAG_WORDS = st.sampled_from(
    ["type=bind", "source=/a", "target=/b", "readonly", "ro=1", "bind-propagation=rprivate", "tmpfs-size=1g",
     "tmpfs-mode=1777", "volume-opt=a=b", "volume-label=x", "published=80", "target=80", "mode=host",
     "protocol=udp", "80", "8000-8010", ":", "/", "tcp", "-", "=", ",", '"', "\n", "\r", "'", "\\", " ", ".",
     "1", "h", "ms", "µs", "9" * 400, "9" * 5000, "1e999999999", "1/3", "1/0", "k", "GiB", "٣", "²", "_", "0x",
     "nofile=", "-1", "spread=", "node.labels.x", "gpu=", "0", "+", "e", "inf", "nan"]
)  # fmt: skip
_FLAG_TEXTS = (
    st.lists(_FLAG_WORDS, max_size=7).map("".join)
    | st.lists(_FLAG_WORDS, max_size=5).map(",".join)
    | st.text(max_size=30)
)
_KINDS = [
    (f"{room.__name__.rpartition('.')[2]}.{name}", kind)
    for room in (structured_values, values)
    for name, kind in sorted(vars(room).items())
    if isinstance(kind, FlagType)
]


@target(_FLAG_TEXTS)
def command_line_values(text: str) -> None:
    """Every flag parser returns an error message or a JSON-serializable value whose numbers fit in 64
    bits.
    """
    for name, kind in _KINDS:
        try:
            found = kind.parse(text)
        except ValueError as error:
            assert str(error), name
            assert len(str(error)) < 2 * len(text) + 300, name
            continue
        for number in _numbers(found):
            if isinstance(number, int):
                assert -(2**63) <= number < 2**64, (name, number)
            else:
                assert math.isfinite(number), (name, number)


def _numbers(value: Any) -> list[float]:
    if isinstance(value, dict):
        return [number for item in value.values() for number in _numbers(item)]
    if isinstance(value, list | tuple):
        return [number for item in value for number in _numbers(item)]
    return [value] if isinstance(value, int | float) else []


@target(st.integers(0, 2**63 - 1))
def durations_round_trip(nanoseconds: int) -> None:
    seconds, rest = divmod(nanoseconds, 10**9)
    assert values.parse_duration(f"{seconds}.{rest:09d}s") == nanoseconds
    assert values.parse_duration(f"{nanoseconds}ns") == nanoseconds
    assert values.parse_duration(f"{seconds // 60}m{seconds % 60}s{rest}ns") == nanoseconds


@target(st.tuples(st.integers(1, 65535), st.integers(0, 65535), st.sampled_from(["tcp", "udp", "sctp"])))
def ports_round_trip(parts: tuple[int, int, str]) -> None:
    inner, outer, protocol = parts
    long = structured_values.parse_port(f"published={outer},target={inner},protocol={protocol},mode=ingress")
    short = structured_values.parse_port(f"{outer}:{inner}/{protocol}" if outer else f"{inner}/{protocol}")
    assert long == short


# ---- host


@target(JSON_TEXTS)
def engine_configurations(text: str) -> None:
    """Installation either preserves all other keys of daemon.json or fails."""
    files = {installation.DAEMON_JSON: text}
    machine = installation.Machine(
        kernel="6.1", systemd=True, python="/p", engine_unit="dockerd", files=files
    )
    try:
        changes = installation.install(machine, {installation.UNIT: "", installation.SHUTDOWN_UNIT: ""})
    except InstallError:
        return
    for change in changes:
        if isinstance(change, Write) and change.path == installation.DAEMON_JSON:
            wanted = json.loads(text.strip() or "{}") | {"live-restore": True}
            assert json.dumps(json.loads(change.text.encode())) == json.dumps(wanted)


@target(
    st.tuples(
        st.lists(st.tuples(st.integers(0, 255), st.binary())), st.integers(1, 20), st.binary(max_size=7)
    )
)
def export_frames(case: tuple[list[tuple[int, bytes]], int, bytes]) -> None:
    """Frames are found however the stream is cut into chunks, and an incomplete one is dropped."""
    frames, size, rest = case
    data = b"".join(bytes([kind, 0, 0, 0]) + len(body).to_bytes(4) + body for kind, body in frames) + rest
    assert list(split_frames(data[at : at + size] for at in range(0, len(data), size))) == frames


_RULESET_LINES = (
    "table inet t {", "table ip6 t {", "}", "\tchain c {", "\t}", "\t\tdrop", '\t\tiifname "gwi" accept',
    "\t\ttype filter hook forward priority filter; policy drop;", "\t\ttype filter hook input priority 0;",
)  # fmt: skip


@target(st.lists(st.sampled_from(_RULESET_LINES) | st.text(max_size=20)).map("\n".join))
def rule_sets(text: str) -> None:
    for chain in conflicts.parse_blocking_chains(text):
        family, table, name = chain.split(" ")
        assert f"table {family} {table} {{" in text
        assert f"chain {name} {{" in text


# ---- Compose files


def _joined(*pieces: str) -> st.SearchStrategy[str]:
    return st.lists(st.sampled_from(pieces) | st.text(max_size=2), max_size=20).map("".join)


@target(_joined("\nanon ", "\nsize 4 ", "\nc_min 4 ", "\npgmajfault ", "\n0::/", "abc", "/", "12", "²", "; "))
def memory_figures(text: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        files = (
            "proc/vmstat",
            "proc/spl/kstat/zfs/arcstats",
            "proc/1/cgroup",
            "sys/fs/cgroup/cgroup.controllers",
        )
        for name in (*files, "sys/fs/cgroup/docker/abc/memory.stat"):
            Path(directory, name).parent.mkdir(parents=True, exist_ok=True)
            Path(directory, name).write_text(text)
        Path(directory, "proc/meminfo").write_text("MemTotal: 9 kB\nMemAvailable: 4 kB\nSwapFree: 0 kB\n")
        kernel = KernelMemory(Path(directory))
        assert kernel.read(0).available >= 4096
        assert kernel.uses({"abc": 1}).get("abc", 0) >= 0
    assert status_text.guard_kill(status_text.memory_kill_error("it grew", text)) == ("it grew", text)


@target(_joined("10.0.0.1", "[", "]", "fd00::1", "%eth0", ":", "51820", "²"))
def tunnel_endpoints(text: str) -> None:
    try:
        parsed = tunnels.split_endpoint(text)
    except ValueError:
        return
    assert tunnels.split_endpoint(tunnels.join_endpoint(*parsed)) == parsed


@target(_joined(",", "=", "m1", "w1", "random", "1:1"))
def lab_nat_flag(text: str) -> None:
    with suppress(LabError):
        kinds = layout.parse_nat(text)
        assert set(kinds.values()) <= {"", *layout.NAT_KINDS}
        assert ",".join(f"{name}={kind}" if kind else name for name, kind in kinds.items()) == text


@target(
    _joined("\n", "public_key=", "private_key=", "ab" * 32, "listen_port=", "1", "allowed_ip=", "endpoint=")
)
def wireguard_go_replies(text: str) -> None:
    with suppress(ValueError):
        assert len(wireguard_go.parse_state(text.split("\n")).peers) <= text.count("public_key")


_OPERANDS = st.sampled_from(
    [".", "$", ".Task.ID", ".Service.Labels", ".Nope", "0", "-1", "99999999999999999999", "1e999", "nil", "true",
     '"é"', r'"\xff"', '"%*d"', '"%c"', '"%5.2q"', '"%x"', '"%d"', "|", "(len .)", "(slice nil)", "'a'"]
)  # fmt: skip
_ACTIONS = st.builds(
    lambda head, operands: "{{" + " ".join([head, *operands]) + "}}",
    st.sampled_from(
        ["", "if", "with", "range", "else", "end", "break", "$a :=", "$ =", 'define "t"', 'template "t"',
         *template.SPEC_FUNCTIONS]
    ),
    st.lists(_OPERANDS, max_size=3),
)  # fmt: skip


@target(
    st.lists(_ACTIONS, max_size=4).map("".join)
    | _joined(
        "{{", "}}", "{{- ", " -}}", "/*", "*/", '"', "`", "\\", "(", ")", ".Task", "$a", ":=", "if ", "end"
    )
)
def go_templates(text: str) -> None:
    """A template gives valid UTF-8 or a TemplateError."""
    spec = ContainerSpec(env=(text,))
    context = template.TemplateContext("s", "web", "t", "web.1.t", "1", template.NodeContext("n"), {"a": "b"})
    with suppress(TemplateError):
        template.check_container(spec, "web", {"a": "b"})
    with suppress(TemplateError):
        template.expand_container(spec, context).env[0].encode()
    if "range" not in text:  # --format has no step limit
        with suppress(cli_template.TemplateError):
            cli_template.Template(text).render(context.fields()).encode()


@target(_joined("$", "${", "}", "{", "V", "U", ":-", "-", ":?", "+", "$$"))
def compose_interpolation(text: str) -> None:
    context = Context({"V": "v"})
    assert interpolation.interpolate(text.replace("$", "$$"), "f:1", context) == text
    try:
        interpolation.interpolate(text, "f:1", context)
    except ComposeError as error:
        assert str(error).isprintable()


@target(_joined("a", "u@", "-", ":22", ":", "[::1]", "/", "/run/a.sock", "%", "$", " ", "\n"))
def ssh_addresses(text: str) -> None:
    with suppress(CommandError):
        address = ssh_address.parse_address(f"ssh://{text}")
        for word in filter(None, (address.host, address.user, address.socket)):
            assert shlex.quote(word) == word
            assert not word.startswith("-")
        assert ssh_address.parse_address(str(address)) == address


@target(st.lists(st.binary(max_size=9) | st.just(b"\5\0\0\0\1\0\0\0\2"), max_size=6).map(b"".join))
def ssh_relay_frames(data: bytes) -> None:
    with suppress(multiplexer.ProtocolError):
        frames = list(multiplexer.read_frames(io.BytesIO(data)))
        assert sum(9 + len(payload) for _, _, payload in frames) <= len(data)


@target(_joined("0", "2", "-1", "ab", ";", "\r\n", "Content-Length: ", "Transfer-Encoding: chunked\r\n\r\n"))
def http_responses(text: str) -> None:
    for data in (text.encode(errors="replace"), f"HTTP/1.1 200 OK\r\n{text}".encode(errors="replace")):
        with suppress(http1.ProtocolError):
            assert len(http1.Response(io.BytesIO(data), "GET").read()) < len(data)


@target(_joined("A", "=", "export ", "\n", '"', "'", "\\", " #", "$A", "${", " "))
def compose_env_files(text: str) -> None:
    for syntax in ("auto", "compose", "raw"):
        try:
            assert all(envfile.read_env_file(text, "f", syntax, Context()))
        except ComposeError as error:
            assert str(error).startswith("f:")


@target(st.text("0123456789:./a-", max_size=12) | st.text(max_size=8))
def task_access_arguments(text: str) -> None:
    task, path = split_argument(text)
    assert (f"{task}:{path}" if task else path) == text
    with suppress(CommandError):
        local, remote = parse_ports(text)
        assert 0 <= local < 65536
        assert 0 < remote < 65536


_MEMBER_NAMES = st.lists(st.sampled_from(["a", "b", ".", "..", "kept"]), min_size=1, max_size=3).map("/".join)
_MEMBER_TYPES = st.sampled_from([tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE, b"?"])


@target(
    st.tuples(st.lists(st.tuples(_MEMBER_NAMES, _MEMBER_TYPES, _MEMBER_NAMES), max_size=5), st.booleans())
)
def task_archives(case: tuple[list[tuple[str, bytes, str]], bool]) -> None:
    """An archive from a task changes nothing outside its target."""
    data = b""
    for name, kind, link in case[0]:
        member = tarfile.TarInfo(name)
        member.type, member.linkname, member.mode = kind, link, 0o700
        data += member.tobuf()
    with tempfile.TemporaryDirectory() as directory:
        parent = Path(directory, "1/2/3/4/5/6")  # deeper than any chain of links leads up
        parent.mkdir(parents=True)
        (parent / "kept").write_text("kept")
        with suppress(CommandError):
            task_archive.extract(io.BytesIO(data), f"{parent}/target", strip=int(case[1]), warn=str)
        assert {path.name for path in parent.iterdir()} <= {"kept", "target"}
        assert ((parent / "kept").read_text(), (parent / "kept").stat().st_nlink) == ("kept", 1)


@target(st.lists(st.sampled_from(["0", "1", "17", "a", "", "9" * 20]) | st.text(), max_size=9).map(":".join))
def manifest_parts(text: str) -> None:
    """A manifest's tag is ignored, or is read again from the tag that it would get."""
    if part := Part.parse(text):
        assert Part.parse(part.tag.removeprefix("has=")) == part


@cache
def _compressed(kind: compression.Format) -> bytes:
    compressor = kind.new_compressor(kind.load())
    return compressor.compress(b"tar" * 100_000) + compressor.flush()


@target(
    st.tuples(
        st.sampled_from(compression.FORMATS).map(_compressed), st.integers(0, 200), st.binary(max_size=40)
    )
)
def compressed_archives(case: tuple[bytes, int, bytes]) -> None:
    """Damage is a ValueError, and no chunk is larger than the limit."""
    (data, offset, noise), decompressor = case, compression.Decompressor()
    with suppress(ValueError):
        for part in (data[:offset] + noise + data[offset + len(noise) :], b""):
            assert all(0 < len(chunk) <= compression.CHUNK_BYTES for chunk in decompressor.feed(part))


@target(
    _joined("max=9,cpu=70", ",min=", ",memory=", ",window=", ",max=", "2", "0", "30s", "%", " ", "-", "²")
)
def autoscale_policies(text: str) -> None:
    with suppress(ValueError):
        policy = autoscale.parse(text)
        assert 1 <= policy.min <= policy.max
        assert policy.cpu > 0 or policy.memory > 0
        assert autoscale.MIN_WINDOW <= policy.window <= autoscale.MAX_WINDOW


@target(
    _joined(
        "port=80",
        "host=",
        "bind=/",
        "subnet=",
        "image=",
        "replicas=",
        "10.0.0.0/8",
        "a.b",
        "*",
        "/",
        "-",
        "9",
        "/udp",
        "library/",
        "²",
    )
)
def grant_texts(text: str) -> None:
    for candidate in (text, text.removeprefix("port=80")):
        try:
            grant = grants.parse(candidate)
        except ValueError:
            continue
        assert grants.parse(str(grant)) == grant
        assert grant.covers(grant)
        assert not grant.covers(grants.Grant("privileged"))


@target(_joined("5%:2m", ",25%", ",", ":", "%", "0", "99", "100", "30s", "1.5h", " ", "-", "\n", "²"))
def canary_steps(text: str) -> None:
    with suppress(ValueError):
        steps = canary.parse(text)
        shares = [step.percent for step in steps]
        assert shares == sorted(set(shares))
        assert 0 <= shares[0] <= shares[-1] <= 100
        assert all(step.duration == 0 or step.duration >= canary.MIN_DURATION for step in steps)


@target(_joined("0-1 r-xp 0 0:0 1 ", "0-1 r-xs 0 0:0 1 ", "/lib/a", "/memfd:b", " ", " (deleted)", "\n"))
def process_maps(text: str) -> None:
    for path in parse_replaced(text):
        assert f"{path} (deleted)" in text
        assert not path.startswith("/memfd:")


_SURVEY_HEADS = [b"", b"\x45", b"\x88" + bytes(23), b"\x88" + bytes(23) + b"\2\1", b"\0\1\x08\0\6\4"]


@target(st.tuples(st.sampled_from(_SURVEY_HEADS), st.binary(max_size=64)).map(b"".join))
def address_survey(packet: bytes) -> None:
    assert len(survey_packets.arp_owner(packet, bytes(4))) in (0, 17)
    assert len(survey_packets.neighbour_owner(packet, bytes(16))) in (0, 17)
    for version, size in ((4, 4), (6, 16)):
        advertisement = survey_packets.vrrp_advertisement(packet, version)
        assert advertisement is None or len(advertisement.first_address) == size


@target(_joined("0a", ",", "5", "active", "pause", "drain", "-", "\n"))
def reboot_label(text: str) -> None:
    if planned := reboot.parse(text):
        assert reboot.parse(str(planned)) == planned


@target(_joined("data", "=", ",", "10G", "64m", "1.5", "T", " ", "{{", "-", "\n", "9" * 30))
def replicated_volumes(text: str) -> None:
    with suppress(ValueError):
        for size in replication.parse(text).values():
            assert replication.parse_volume_size(replication.format_size(size)) == size


@target(_joined("https://", "ca.test", "ops@", ":", "443", "/dir", "[", "]", "\n", " ", "@"))
def acme_settings(text: str) -> None:
    for settings in ((text, None, None), (None, text, None)):
        with suppress(ValueError):
            acme.check_settings(*settings)
            assert all("!" <= char <= "~" for char in text)
            acme.check_account(settings[1] or acme.DEFAULT_DIRECTORY, settings[0], None)
    with suppress(ValueError):
        acme.check_binding(text, text)
        assert all("!" <= char <= "~" for char in text)


@target(_joined('{"provider":"a","zones":["a.test"]', ',"options":{"k":', '"v"', "1", "}", "[", "\\ud800"))
def dns_provider_secrets(text: str) -> None:
    with suppress(ValueError):
        assert read_dns_provider(text.encode(errors="replace")).zones


@target(_joined("192.0.2.1", "2001:DB8::", "::ffff:", "1", ",", " ", "%", "none"))
def public_address_labels(text: str) -> None:
    try:
        addresses = public_addresses.parse(text)
    except ValueError:
        return
    assert public_addresses.parse(",".join(addresses) or "none") == addresses


@target(st.tuples(st.integers(0, 600), st.binary(min_size=1, max_size=3)))
def route_certificate_secrets(damage: tuple[int, bytes]) -> None:
    """A damaged certificate is refused, or yields a bundle that reads back the same."""
    issued = route_pki.issue(*route_pki.create_ca("fuzz", 2**60), "a.test", 2**60)
    der, (offset, data) = bytearray(ssl.PEM_cert_to_DER_cert(issued.chain)), damage
    der[offset : offset + len(data)] = data
    with suppress(CertificateError), warnings.catch_warnings(action="ignore"):
        bundle = route_pki.read_bundle((ssl.DER_cert_to_PEM_cert(bytes(der)) + issued.key).encode(), "a.test")
        assert route_pki.read_bundle((bundle.chain + bundle.key).encode(), "a.test") == bundle


@target(_joined("1", "0", "9", "-", " ", "²"))
def release_history_limits(text: str) -> None:
    with suppress(ValueError):
        assert 1 <= releases.parse_limit(text) <= releases.MAX_LIMIT


@target(_joined("1", "0", "9", "5", "%", "-", " ", "²", "off", "on"))
def disk_settings(text: str) -> None:
    with suppress(ValueError):
        assert disks.parse_threshold(text) in (0, *range(disks.MIN_THRESHOLD, disks.MAX_THRESHOLD + 1))
    with suppress(ValueError):
        assert disks.parse_rotation(text) is (text == "on")


@target(
    st.tuples(*[_joined("0", "2", "99", ":", "d", "h", "-", ".", "GiB", "true", "off", "2026-01-02")] * 2)
)
def history_settings_and_times(case: tuple[str, str]) -> None:
    with suppress(ValueError):
        assert history_labels.parse_limit(case[0]) >= history_labels.MIN_BYTES or case[0] == "off"
    with suppress(ValueError):
        assert history_labels.parse_switch(case[0]) is (case[0] == "true")
    with suppress(CommandError):
        since, until = parse_range(*case, now=1.8e9)
        assert since is None or until is None or since <= until


@target(
    _joined(
        '{"log":"a\\n","time":"2026-01-02T03:04:05',
        ".5",
        'Z"}\n',
        '{"time":"2026-01-02T03:04:05Z"}\n',
        "\0",
        "\n",
    )
)
def kept_log_lines(text: str) -> None:
    """What is read from an Engine's file survives a chunk, and other data is no chunk."""
    source = kept_logs.Source(node="n")
    data = text.encode(errors="surrogatepass")
    if lines := json_file.parse(data, source.key, 0):
        assert log_chunks.unpack(log_chunks.pack(source, lines)) == lines
    with suppress(ValueError):
        assert not log_chunks.unpack(kept_logs.Chunk(source, 0, 0, 1, data))


@target(st.tuples(st.sampled_from(["a.test", "-", "a/b"]), _joined("/", " 200 1B 1ms a.b", " (x)", "*")))
def kept_requests(case: tuple[str, str]) -> None:
    """A client's host and path cannot pass for other fields."""
    entry = AccessEntry(1, "::1", "GET", *case, -1, 2, 3, "shop.v2_web", "t", "the client left")
    assert request_lines.from_text(1, request_lines.to_text(entry)) == entry


@target(st.tuples(st.lists(st.binary(max_size=12) | st.just(b"\2\0\0\0\0\0\0\3")), st.booleans()))
def dashboard_log_lines(case: tuple[list[bytes], bool]) -> None:
    """Any stream gives the same lines however it is chunked."""
    chunks, tty = case
    parser = LogParser(tty=tty)
    lines = [line for chunk in chunks for line in parser.feed(chunk)]
    assert lines == LogParser(tty=tty).feed(b"".join(chunks))


@target(
    st.lists(
        _joined("*", "/", "-", ",", "#", "L", "W", "0", "2", "31", "mon", "²"), min_size=5, max_size=5
    ).map(" ".join)
    | _joined("@daily", "@", "* ", "*/7 ", "1-5 ", "30 ", "2 ", "L ", "5#2", "TZ=")
)
def cron_schedules(text: str) -> None:
    try:
        cron = schedule.parse_cron(text)
    except ValueError:
        return
    assert schedule.Schedule(cron).next_after(10**18) > 10**18


@target(
    _joined("sftp:", "s3:", "//", "/", "user@", "host", ":", "22", "[::1]", "-o", " ", '"', ",", "https:")
)
def repository_locations(text: str) -> None:
    with suppress(ValueError):
        restic.check_location(text)
        if server := restic.sftp_server(text):  # these become words of restic's ssh command
            assert all(re.fullmatch(r"[\w:][\w.:@-]*", word) for word in (server.user, server.host))
        repository = Repository(location=text, password="x", env=dict.fromkeys(restic.S3_KEYS, "x"))
        with ExitStack() as files:
            remote, _ = rclone.configure(files, repository)
        assert remote.startswith((":s3:", ":sftp:", "/"))


@target(st.tuples(st.lists(st.integers(0, 4), min_size=1, max_size=4), st.binary(max_size=80)))
def pack_headers(drawn: tuple[list[int], bytes]) -> None:
    (types, junk), nonce = drawn, bytes(16)
    key = keys.MasterKey(msgspec.json.encode({"encrypt": bytes(32), "mac": {"k": nonce, "r": nonce}}))
    entries = b"".join(bytes([kind]).ljust(41 if kind > 1 else 37, b"\1") for kind in types)
    header = nonce + keys._aes_ctr(bytes(32), nonce, entries) + bytes(16)
    assert key.lists_only_trees(header) == (set(types) <= {1, 3})
    key.lists_only_trees(junk)


@target(_joined("last", "daily", "=", ",", "0", "7", " ", "²"))
def retention_policies(text: str) -> None:
    with suppress(ValueError):
        policy = restic.parse_keep(text)
        assert min(policy.values()) > 0
        assert restic.parse_keep(restic.format_keep(policy)) == policy


@target(_joined("export ", "NAME", "=", "'", '"', "\n", "\r", "#", " "))
def credential_files(text: str) -> None:
    with suppress(ValueError):
        assert all("\n" not in value for value in restic.parse_environment(text).values())


@target(st.one_of(st.sampled_from(["true", "false"]), st.text(max_size=8)))
def rebalance_opt_outs(text: str) -> None:
    with suppress(ValueError):
        assert str(rebalance.parse_skip(text)).lower() == text


@target(st.one_of(st.sampled_from(["true", "false"]), st.text(max_size=8)))
def checkpoint_labels(text: str) -> None:
    with suppress(ValueError):
        assert str(checkpoints.parse(text)).lower() == text


@target(st.tuples(_joined("www", "/", "..", ".wh.", "é"), st.integers(0, 1600), st.binary(max_size=3)))
def image_layers(case: tuple[str, int, bytes]) -> None:
    """A damaged layer is refused, or yields only paths in the folder."""
    name, offset, damage = case
    data = bytearray(tarfile.TarInfo(f"www/{name}".encode(errors="replace").decode()).tobuf() + bytes(1024))
    data[offset : offset + len(damage)] = damage
    new = Image(id="new", layers=(Blob("layer", len(data)),))
    with tempfile.TemporaryDirectory() as folder, suppress(FailedPrecondition):
        Path(folder, "layer").write_bytes(data)
        changed = layers.changed_files(Path(folder).joinpath, Image(id="old"), new, ["/www"], math.inf)
        assert all(path.startswith("/www/") for path in changed)


_BUNDLE_ENTRIES = st.builds(
    bundles.Entry,
    path=st.sampled_from(["", "a", "a/b", "b", "..", "/a", "a/../b"]),
    kind=st.sampled_from(["file", "directory", "link"]),
    data=st.binary(max_size=3),
)


@target(st.binary(max_size=40) | st.lists(_BUNDLE_ENTRIES, max_size=4).map(msgspec.msgpack.encode))
def bundle_parts(part: bytes) -> None:
    try:
        entries = bundles.unpack([*bundles.pack([bundles.Entry(kind="directory")]), part])
    except ValueError:
        return
    assert bundles.unpack(bundles.pack(entries)) == entries
    assert {entry.path for entry in entries} <= {"", "a", "a/b", "b"}


@target(_joined("/", "a", "..", '"', "\\", "é"))
def project_mount_labels(text: str) -> None:
    placeholders = f'{{"placeholders":{{"a":{{"{text}":"YQ=="}}}}}}'
    databases = f'{{"databases":{{"/{text}":{{"volume":"a","path":"{text}"}}}}}}'
    others = (f'{{"bundles":{{"{text}":"a"}}}}', f'{{"folders":{{"a":["{text}"]}}}}')
    for value in (text, placeholders, databases, *others):
        found = project_mounts.from_labels({project_mounts.LABEL: value})
        assert project_mounts.parse(found.encode()) == found


@target(_joined("a", "-", "--2e", ".", "/", "%", "_", "é", " "))
def path_volume_names(text: str) -> None:
    path = text.encode(errors="replace").decode()
    path_volumes.path_of("shop", f"shop_path.{path}")
    if bundles.is_plain_path(path):
        assert path_volumes.path_of("shop", path_volumes.volume_name("shop", path)) == path


@target(_joined("data", "{{.Task.Slot}}", ",", " "))
def volumes_to_leave(text: str) -> None:
    with suppress(ValueError):
        assert parse_leave(",".join(names := parse_leave(text))) == names


@target(_joined("db", ":ro", ":", ",", " "))
def volume_lenders(text: str) -> None:
    lenders = parse_lenders({FROM_LABEL: text})
    assert all(name in text and "," not in name for name in lenders)


@target(_joined("vpn", ":", ",", "network", "pid", "ipc", " ", "-", "²"))
def shared_namespaces(text: str) -> None:
    shared = namespaces.shared_by({namespaces.LABEL: text})
    assert not shared.owner or namespaces.parse(str(shared)) == shared


@target(_joined("db", "Job_1", ":", ",", "started", "healthy", "completed", " ", "-", "²"))
def dependency_lists(text: str) -> None:
    for name in dependencies.predecessors({dependencies.ORDER_LABEL: text}):
        assert list(dependencies.parse(name)) == [name]
    try:
        conditions = dependencies.parse(text)
    except ValueError:
        return
    assert dependencies.parse(dependencies.to_label(conditions)) == conditions


@target(_joined("/dev/a", "/", ":", "..", ".", "rw", "m", ",", " ", "*", "[", "]", "a.b/c=", "0", "\n"))
def device_settings(text: str) -> None:
    with suppress(ValueError):
        request = devices.Request(devices=(devices.parse_device(text),))
        assert ".." not in request.devices[0].source.split("/")
        assert devices.parse_labels(request.labels()) == request
    with suppress(ValueError):
        assert not devices.matches([devices.parse_pattern(text)], "/etc/x")
    for label in devices.FLAGS:
        devices.request_of({label: text})


@target(_joined('[{"command":["a"', "]", "}", "[", ",", '"user":', '"\\u0000"', "\ud800", "host", "90"))
def hooks_and_engine_options(text: str) -> None:
    for hook in lifecycle_hooks.hooks_of({lifecycle_hooks.PRE_STOP: text}, lifecycle_hooks.PRE_STOP):
        assert hook.command
        assert "\0" not in "".join((*hook.command, hook.user))
    for option in engine_options.options_of({one.label: text for one in engine_options.OPTIONS}):
        assert option.reaches_node(text) or text != "host" or option.key == "domainname"


@target(_joined("10.9.0", ".", "2", "256", "FD09", ":", "::", "%eth0", "/24", ",", " ", "\0"))
def fixed_addresses(text: str) -> None:
    for address in fixed.reserved({fixed.RESERVED_LABEL: text}):
        assert fixed.addresses({fixed.IPV4_OPTION: address}) == (address,)
        assert re.fullmatch(r"[0-9a-f.:]+", address)


@target(st.lists(st.text(max_size=8), max_size=5))
def compose_commands_round_trip(words: list[str]) -> None:
    assert command_lines.split_as_compose(shlex.join(words)) == words
    assert command_lines.split_as_docker(shlex.join(words)) == words


@target(_joined("a", " ", "'", '"', "\\", "`", "$(", ")", "#", "&", ";", ">", "\n", "n"))
def compose_command_lines(text: str) -> None:
    line = command_lines.CommandLine(text, "f:1", "command")
    if not set(text) & set("\\`(#&;<>|"):
        assert line.as_docker() == (None if line.problem else line)


@target(_joined("{", "}", "{{", "}}", " ", '"', "`", ".Names", "{{.Task.Slot}}", "{{end}}", "if ", "-", "\n"))
def compose_placeholders(text: str) -> None:
    context = template.TemplateContext("s", "name", "t", "task", "7", template.NodeContext("n"))
    escaped = placeholders.escaped(text)
    if escaped != text and not re.search(r"""\{\s*["`]\{""", text):
        assert template.expand_hostname(escaped, context) == text.replace("{{.Task.Slot}}", "7")
    assert placeholders.escaped(escaped) == escaped


@target(st.text("0123456789.-+:TZhms", max_size=36) | st.datetimes().map(str) | st.text(max_size=8))
def event_times(text: str) -> None:
    with suppress(CommandError):
        assert parse_time("since", text, 10**18) >= 0


@target(st.text(min_size=1, max_size=40))
def audit_values(text: str) -> None:
    """No value can break the line or add a field."""
    line = format_line("phrase", {"a": text, "b": 1})
    value = line.removeprefix("phrase: a=").removesuffix(" b=1")
    assert line.isascii()
    assert line.isprintable()
    assert json.loads(value) == text if value[0] == '"' else not {" ", "=", '"'} & set(value)


@target(
    _joined(
        "/", "a", ":", "=", ",", "size", "mode", "ro", "0", "7", "9" * 30, "k", "label", "level", "seccomp"
    )
)
def compose_options(text: str) -> None:
    """A `tmpfs` or a `security_opt` is rejected with ValueError, or gives a part of a spec."""
    with suppress(ValueError):
        assert equivalents.tmpfs_mount(text)["Target"] == text.partition(":")[0]
    with suppress(ValueError):
        assert equivalents.privilege(text)[0].partition(".")[0] in ("Seccomp", "SELinuxContext")


_COMPOSE_KEYS = st.sampled_from(
    ["target", "source", "published", "type", "mode", "test", "disable", "replicas", "resources", "limits",
     "cpus", "soft", "hard", "service", "default", "aliases", "driver", "options", "tmpfs", "size", "<<", "context",
     "args", "ssh"]
)  # fmt: skip
_COMPOSE_VALUES = st.recursive(
    st.sampled_from(
        ["", "a", "0", "-1", "80", "1e3", "0440", "true", "~", "1s", "80:80", "/a:/b:ro", "$$V", "$V", "a=b",
         "tmpfs", "global", "&x a", "*x", "!reset a", "!override []", "''", "h:1", "2024-01-02"]
    )
    | st.text(max_size=4).map(json.dumps),
    lambda inner: st.lists(inner, max_size=3).map(lambda items: f"[{', '.join(items)}]")
    | st.dictionaries(_COMPOSE_KEYS, inner, max_size=3).map(
        lambda items: "{" + ", ".join(f"{key}: {value}" for key, value in items.items()) + "}"
    ),
    max_leaves=5,
)  # fmt: skip


@target(
    st.tuples(
        st.sampled_from([key for key in schema.SERVICE_FIELDS if key != "env_file"]),
        st.lists(_COMPOSE_VALUES, min_size=1, max_size=2),
    )
)
def compose_files(case: tuple[str, list[str]]) -> None:
    """Files are refused with a location, or their merged dump loads to the same specs."""
    key, texts = case
    with tempfile.TemporaryDirectory() as directory:
        paths = [Path(directory, f"{index}.yaml") for index in range(len(texts))]
        for path, text in zip(paths, texts, strict=True):
            path.write_text(f"services:\n  a:\n    image: i\n    {key}: {text}\n")
        try:
            project = load(list(map(str, paths)), environ={})
            stack = convert(project, "s")
        except ComposeError as error:
            assert ".yaml:" in str(error)
            assert str(error).isprintable()
            return
        paths[0].write_text(project.dump(), encoding="utf-8")
        assert convert(load([str(paths[0])], environ={}), "s").services == stack.services


@target(
    _joined("version https://git-lfs.github.com/spec/v1\noid sha256:", "a" * 64, "\nsize ", "7", "\n", "../")
)
def lfs_pointers(text: str) -> None:
    """An object's ID is safe as a file name."""
    found = lfs.parse_pointer(text.encode())
    assert found is None or (len(found.oid) == 64 and found.oid.isalnum())


@target(st.text("ab/*?[]^-\\!.# \n", max_size=20))
def dockerignore_files(text: str) -> None:
    """A file is refused with its line, or each plain pattern matches itself."""
    try:
        rules = dockerignore.parse(text)
    except ValueError as error:
        assert str(error).startswith("line ")
        return
    assert all(
        rule.expression.fullmatch(rule.pattern) for rule in rules if not set(rule.pattern) & set("[\\*")
    )


@target(st.lists(st.sampled_from(["linux", "arm", "arm64", "x86_64", "v7", "8", "", ",", "="])).map("/".join))
def image_platforms(text: str) -> None:
    try:
        platform = platforms.parse(text)
    except ValueError:
        return
    assert platforms.parse(platform) == platform
    assert not set(platform) & set(",=")


@target(
    _joined("tcp://", "m1", ".", ":", "2376", ",", "[::1]", "@", "/", "90", "d", "h", "SWMUSR-1-", "a" * 8)
)
def tcp_addresses_tokens_and_lifetimes(text: str) -> None:
    with suppress(CommandError):
        addresses = tcp.parse_addresses(text)
        assert tcp.parse_addresses(",".join(map(str, addresses))) == addresses
    with suppress(ValueError):
        assert len(user_tokens.pin_of(text)) == 64
    with suppress(ValueError):
        assert 0 <= parse_lifetime(text) < 2**62


@target(_joined('{"current":"a","contexts":', '{"a":', '{"host":', '"h"', ',"token":', "}", "}}}", "[]", "1"))
def context_files(text: str) -> None:
    with suppress(ValueError):
        stored = context_file.decode(text.encode(errors="replace"))
        assert context_file.decode(stored.encode()) == stored


@target(st.lists(st.tuples(st.integers(-12_000, 1_500), st.binary(max_size=8)), max_size=3))
def image_exports_on_the_client(edits: list[tuple[int, bytes]]) -> None:
    data = bytearray(export())
    for offset, replacement in edits:
        data[offset : offset + len(replacement)] = replacement
    with suppress(ValueError):
        assert b"rootfs" in read_export(io.BytesIO(data)).config


@target(st.lists(st.sampled_from([b"\n", b"layer", b"\x1f\x8b\x08"]) | st.binary(min_size=1, max_size=600)))
def image_uploads(chunks: list[bytes]) -> None:
    """However a body is split, a layer is accepted only with its own content."""

    async def arriving() -> AsyncIterator[bytes]:
        for chunk in chunks:
            yield chunk

    async def read() -> None:
        reader = BodyReader(arriving())
        with suppress(InvalidArgument):
            assert await reader.line() == b"".join(chunks).partition(b"\n")[0]
            blob = Blob(f"sha256:{hashlib.sha256(b'layer').hexdigest()}", 5)
            assert b"".join([data async for data in reader.blob(blob)]) == b"layer"

    with closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(read())
        loop.run_until_complete(loop.shutdown_asyncgens())


_ROUTE_TEXTS = st.builds(
    lambda host, options, at, noise: (text := host + "".join(options))[:at] + noise + text[at:],
    st.sampled_from(["a.test", "*.a.test/x.y", "host=b.test,path=/a+b"]),
    st.lists(
        st.sampled_from(
            [",port=81", ",tls=off", ",tls=secret:s", ",strip-path=true", ",redirect=c.test", ",sticky=true",
             ",health=/up/?a=b", ",hold-timeout=0", ",compress=true", ",hsts=36h", ",rate-limit=5/m", ";*/x",
             ",max-requests=4", ",max-requests=none", ",deny=::2", ",deny=none",
             ",allow=::1", ",idle-timeout=9s", ",protocol=h2c", ",basic-auth=u:$5$s$" + "a" * 43, ";d.test"]
        ),
        max_size=5, unique=True,
    ),
    st.integers(0, 80),
    st.sampled_from(["", "", "", "x", *" \n\r\t#'\"\\$%{}(),\0"]) | st.text(max_size=2),
)  # fmt: skip


_REPLY_PARTS = st.sampled_from(
    [
        b"HTTP/1.1 ",
        b"103 ",
        b"200 ",
        b"\r\n",
        b"\0\0\0\4\0\0\0\0\0",
        b"\0\0\1\1\5\0\0\0\1",
        b"\x88",
        b"\0\0\4\3\0\0\0\0\1",
    ]
)


@target(st.lists(_REPLY_PARTS | st.binary(max_size=12), max_size=8))
def readiness_probe_replies(chunks: list[bytes]) -> None:
    get, check = (Probe("a.test", "10.0.0.5", 80, "h2c", "a.test", path) for path in ("/", GRPC_HEALTH_PATH))
    for exchange in (Http1Exchange(get), Http2Exchange(get), Http2Exchange(check)):
        answer = next(filter(None, map(exchange.receive, chunks)), None)
        assert answer is None or (101 <= answer.status <= 999) != bool(answer.error)


@target(_ROUTE_TEXTS)
def route_labels(text: str) -> None:
    try:
        parsed = routes.parse(text)
    except ValueError as error:
        assert str(error).isprintable()
        return
    assert routes.parse(routes.format_routes(parsed)) == parsed


@target(
    _joined("http://", "a", ":", "80", "/", "?x=%2F", " ", "Remote-User", "Host", "_", "'", "#", "\n", "$")
)
def forward_auth_values(text: str) -> None:
    """What the parser accepts reads back the same, and stays in its arguments of the proxy's rules."""
    try:
        parsed = forward_auth.parse(f"http://a{text}")
    except ValueError as error:
        assert str(error).isprintable()
        return
    assert forward_auth.parse(str(parsed)) == parsed
    backend = Backend("web:1", "web", routes.Route("a.test", forward_auth=parsed), authenticator="auth:1")
    [action] = (line for line in proxy_files.forward_auth.rules(backend, "") if "lua.forward_auth" in line)
    assert len(shlex.split(action, comments=True)) == 8


@target(
    st.tuples(
        _ROUTE_TEXTS,
        st.sampled_from(["host", "path", "redirect", "allow", "deny", "basic_auth"]),
        _joined("a", "\n", " ", "'", "#"),
    )
)
def proxy_configurations(case: tuple[str, str, str]) -> None:
    """Whatever the parser accepts is rendered. Text that bypasses it adds no line, word, quote or comment."""

    def shape(route: routes.Route) -> str:
        config = ProxyConfig(routes.Settings(), (Backend("web:1", "web", route, (), CanaryServers(1, 5)),))
        files = proxy_files.Renderer("/d").render(config, {"*": "/d/default.pem"}, "", ipv6=True).files
        scripts = (proxy_files.versions.SCRIPT, proxy_files.forward_auth.SCRIPT)
        rendered = (text for text in files.values() if text not in scripts)
        return re.sub(r"[^\s'\"#\\]", "", "".join(rendered))

    text, field, raw = case
    for route in routes.routes_of({routes.LABEL: text}):
        assert "#" not in shape(route)
        wrap = {
            "allow": lambda one: (one,),
            "deny": lambda one: (one,),
            "basic_auth": lambda one: (f"u:{one}",),
        }.get(field, "/x{}".format)
        with suppress(ProxyError):
            assert shape(route._replace(**{field: wrap(raw)})) == shape(route._replace(**{field: wrap("a")}))


@target(
    _joined(
        "0: ",
        "cs:",
        "Connected",
        " ro:Primary/Secondary",
        " ds:UpToDate/Failed",
        " C s-",
        "\n",
        " lo:0 ",
        " oos:",
        "7",
    )
)
def drbd_status(text: str) -> None:
    for minor, found in drbd_states.parse(text).items():
        assert minor >= 0
        assert found.out_of_sync >= 0


@target(
    _joined(
        "1 ",
        "-1 ",
        "web:1 ",
        "t.80 ",
        "worker ",
        " be=",
        " srv=",
        "²",
        "LH:hops ",
        "0x1: ",
        " txn= req.st=A rsp.st=B req.f=0x",
        " req= total=",
    )
)
def proxy_replies(line: str) -> None:
    for parse in (
        proxy_runtime.parse_workers,
        proxy_runtime.parse_servers,
        proxy_sessions.parse_sessions,
        proxy_sessions.parse_routed,
        proxy_sessions.parse_details,
    ):
        assert len(parse([line])) <= 1
    assert len(proxy_runtime.parse_weights([line])) <= 1
    assert len(proxy_runtime.parse_map([f"0x1 {line}"])) <= 1
    assert len(proxy_hosts.parse([f"0x1 {line}"])) <= 1
    assert len(proxy_runtime.parse_shares([f"0x1 {line}"])) <= 1
    assert proxy_runtime.parse_reloads([line])[0] >= 0
    stats = ["# pxname,hrsp_1xx,hrsp_2xx,hrsp_3xx,hrsp_4xx,hrsp_5xx", "web:1,,2"]
    assert (
        proxy_runtime.parse_counters(
            stats, proxy_runtime.parse_table([f"0x1: key={line} http_req_cnt={line}"])
        )["web:1"].requests
        == 2
    )
    rows = proxy_servers.parse_stats(
        ["# pxname,svname,stot,status", f"web:1,t.80,{''.join(line.splitlines())}"]
    )
    assert rows["web:1/t.80"].sent >= 0
    pools = proxy_servers.parse_pools(["# pxname,stot,act", f"web:1,{''.join(line.splitlines())}"])
    assert pools["web:1"].received >= 0
    session = f"0x1:  be=a:1 srv=t.80  epoch={line}  rq[an=8h rp[an=0h scb=[4,"
    assert len(proxy_servers.parse_pending([line, session])) <= 2
    assert len(proxy_sessions.parse_requests([line, session])) <= 2
    assert all(" " not in path for path in proxy_certificates.parse_list([line, f"/{line}"]))
    assert "\n\n" not in proxy_certificates.payload(f"-----BEGIN {line}".encode(errors="replace"))
    entry = proxy_log.parse(line)
    assert entry is None or entry.duration_ms >= 0


@target(
    _joined(
        "\nFROM ",
        "\nCOPY ",
        "\nADD ",
        "\nARG ",
        "--from=",
        "\nRUN ",
        "--mount=from=",
        ",",
        "<<",
        "<<a ",
        "\na\n",
        "'",
        "*",
        " AS ",
        "a",
        "0",
        "${a}",
        "=",
        "\\\n",
        "\n#",
        " ",
        '"',
    )
)
def followed_dockerfiles(text: str) -> None:
    try:
        rewritten = dockerfile.rewrite(f"FROM a\n{text}", "shop", {})
    except ValueError:
        return
    assert len(instructions.context_paths(f"FROM a\n{text}")) > rewritten.stages[-1]
    for instruction in rewritten.body:
        line, *documents = instruction.split("\n")
        assert not line.endswith("\\")
        [parsed] = instructions.parse(instruction)
        if parsed.keyword in ("RUN", "COPY", "ADD"):
            assert line.count("<<") == len(parsed.documents)
        assert bool(documents) == bool(parsed.documents)
        sources = re.findall(r"^FROM (\S+)", line)
        for name, value in map(instructions.split_flag, parsed.flags):
            sources += re.findall(r"(?:^--|,)from=([^,]*)", f"{name}={value}")
        for source in sources:
            assert re.fullmatch(r"(base|stage)_\d+|scratch", source)
    if rewritten.need is None:
        assert not any("\n" in classic.with_directory_target(line) for line in rewritten.classic_body)


@target(
    _joined("web=", "api", "=", "a.test", "*", "/b", ",port=80", ",tls=off", ",allow=all", ",deny=::1", ";")
)
def route_flags(text: str) -> None:
    with suppress(ClusterError):
        settings_changes.address_to_remove(text)
    try:
        service, texts = settings_changes.parse(text)
        settings = settings_changes.with_routes(StackSettings(id="s"), ((service, one) for one in texts))
    except ClusterError:
        return
    assert settings_changes.with_routes(settings, ((service, one) for one in texts)) == settings
    assert not settings_changes.without_routes(settings, settings.routes).routes


_RULES = _joined(
    *("Host(`a.test`)", "PathPrefix(`/x`)", 'Path("/")', "Method(`GET`)", "Host(`a`, `*.b.test`)"),
    *("&&", "||", "!", "(", ")", "`", ",", " ", "Host"),
)


@target(_RULES)
def traefik_router_rules(text: str) -> None:
    """Parentheses change nothing, and no negation is lost."""
    with suppress(ValueError):
        terms = traefik_rules.parse(text)
        assert terms
        assert traefik_rules.parse(f"({text})") == terms
        assert all("!Host" in term.others for term in traefik_rules.parse(f"({text}) && !Host(`b`)"))


_LABEL_KEYS = st.one_of(
    st.builds(
        "traefik.http.{}.{}".format,
        st.sampled_from(["routers.a", "routers.b", "middlewares.a", "middlewares.b", "services.a"]),
        st.sampled_from(
            [
                *("rule", "middlewares", "service", "priority", "entrypoints", "tls", "chain.middlewares"),
                *("basicauth.users", "ipallowlist.sourcerange", "ratelimit.average", "ratelimit.period"),
                *("redirectregex.regex", "redirectregex.replacement", "redirectscheme.scheme"),
                *("stripprefix.prefixes", "headers.stsseconds", "loadbalancer.server.port", "é\n"),
            ]
        ),
    ),
    _joined(".reverse_proxy", ".handle", ".handle_path", ".basic_auth", ".redir", ".import", "_1", ".").map(
        "caddy{}".format
    ),
    st.sampled_from(["caddy", "VIRTUAL_HOST", "VIRTUAL_PATH", "VIRTUAL_PORT", "VIRTUAL_DEST"]),
)
_LABEL_VALUES = _RULES | _joined(
    *("a", "b", "a.test", "(a)", "@x", "/x", "*", "80", "all", "web", "https", "10.0.0.1/8", ",", " ", ";"),
    *("{{upstreams 80}}", "https://a.test{uri}", "^https://(.*)", "https://www.${1}", "\x1b"),
)


@target(st.lists(st.dictionaries(_LABEL_KEYS, _LABEL_VALUES, max_size=8), max_size=2))
def labels_for_other_proxies(services: list[dict[str, str]]) -> None:
    """Any labels are read. Their routes are valid, and each gap can be printed and skipped."""
    specs = []
    for index, labels in enumerate(services):
        container = {"Labels": labels, "Env": [f"{key}={text}" for key, text in labels.items()]}
        specs.append(
            service_view(json.dumps({"Name": f"s{index}", "TaskTemplate": {"ContainerSpec": container}}))
        )
    for name, sites in proxy_labels.read(specs).items():
        served = tuple(site.route for site in sites if site.has_host)
        assert not served or routes.parse(routes.format_routes(served)) == served
        for gap in (gap for site in sites for gap in site.gaps):
            assert (gap.name + gap.reason).isprintable()
            command = shlex.split(protection.skip_command(name, [gap.name]))
            assert choices.parse(command[-1]) == (choices.SKIP_PROTECTION, gap.name)


def _auth_answer(status: int, chunks: list[bytes], framing: str, *, has_hints: bool) -> bytes:
    head = b"HTTP/1.1 103 Hints\r\nremote-user: hint\r\n\r\n" if has_hints else b""
    head += b"HTTP/1.1 %d Text\r\nRemote-User: ann\r\nset-cookie: a=1\r\n" % status
    body = b"".join(chunks)
    if framing == "length":
        head += b"content-length: %d\r\n" % len(body)
    elif framing == "chunks":
        head += b"transfer-encoding: chunked\r\n"
        body = b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in (*chunks, b""))
    return head + b"\r\n" + body


@st.composite
def _auth_answers(draw: st.DrawFn) -> tuple[int, bytes, bytes, bytes]:
    """Return a status, a body, an answer that has them, and a damaged copy of that."""
    status = draw(st.sampled_from([401, 200, 302, 299, 300, 500, 503, 101]))
    chunks = draw(st.lists(st.binary(min_size=1, max_size=20) | st.just(b"\r\n0\r\n\0" * 20), max_size=3))
    framing = draw(st.sampled_from(["chunks", "length", "close"]))
    answer = _auth_answer(status, chunks, framing, has_hints=draw(st.booleans()))
    return status, b"".join(chunks), answer, draw(corrupted(answer))


@target(_auth_answers())
def forward_auth_answers(case: tuple[int, bytes, bytes, bytes]) -> None:
    """Only a 2xx admits a request, and a refusal's body is whole or left out. No error escapes."""
    status, body, answer, damaged = case
    outcome = auth_answers.outcome_of(answer)
    assert ("txn.authorized" in outcome) == (status in (200, 299))
    assert outcome.get("txn.identity1") == ([[b"ann"]] if status in (200, 299) else None)
    assert ("refused" in outcome) == (status in (300, 302, 401, 500))
    for returned in outcome.get("refused", ()):
        assert returned == [b"%d" % status, body] or (len(body) > 90 and returned[1] == b"")
        assert sorted(outcome["header"]) == [[b"remote-user", b"ann"], [b"set-cookie", b"a=1"]]
    outcome = auth_answers.outcome_of(damaged)
    assert outcome["closed"] == [[]]
    if "txn.authorized" in outcome:
        assert re.search(rb"(?m)^HTTP/1\.[0-9] 2[0-9][0-9]", damaged)
        assert "refused" not in outcome
    for _, returned_body in outcome.get("refused", ()):
        assert len(returned_body) <= auth_answers.MAX_RESPONSE
    for name, value in outcome.get("header", ()):
        assert name not in (b"content-length", b"transfer-encoding")
        assert b"\n" not in name + value


@target(_joined(*choices.KINDS, "=", "/", "a", "..", "80", " ", "'", "\n"))
def stored_choices(text: str) -> None:
    try:
        kind, value = choices.parse(text)
    except ValueError:
        return
    assert choices.parse(shlex.split(kind.command("web", value))[-1]) == (kind, value)


@target(_joined("prod.env", ".git", ",", "/", "?", "'", " ", "é", "\n"))
def private_file_names(text: str) -> None:
    for name in private_files.from_labels({private_files.LABEL: text}):
        assert private_files.parse_name(name) == name


@target(_joined("/python-", "/openssl-", "3", ".", "15", "-", "\n", "a" * 64, pins.OTHER_SOURCE))
def pins_of_a_node(text: str) -> None:
    theirs = pins.from_report(text)
    assert bool(pins.difference("w1", theirs, theirs)) == theirs.has_other_source
    with suppress(Refusal):
        assert pins.difference("w1", theirs, pins.from_locks(b"/python-3.15.1-", b""))


@target(_joined("GET", " ", "/", "/v1.44", "containers", "images", "logs", "json", "*", "hunter2", "\x1b"))
def refused_calls(text: str) -> None:
    method, _, path = text.partition(" ")
    name = api_calls.name_call(method, path)
    assert api_calls.is_call_name(name)
    assert re.fullmatch(r"[A-Z*]{1,6} /[a-z/*]{1,30}", name)


@target(_joined("ssh://", "https://", "git@", "host", ":", "22", "/", "-o", "[::1]"))
def repository_urls(text: str) -> None:
    with suppress(ClusterError):
        address = git_settings.parse_url(text)
        assert not any(part.startswith("-") for part in (text, *address))
        assert text.isascii()
