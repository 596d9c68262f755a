"""Disaster recovery endpoints: backup, restore, and pointing a node at a manager's new address."""

import asyncio
import base64
import json
from collections.abc import Callable

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.audit import audit
from swarmpy.api.context import ApiContext, shielded
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.router import Route
from swarmpy.model import new_defaults
from swarmpy.model.images import pushed_id
from swarmpy.model.kinds import CONFIG, NETWORK, SECRET, SERVICE
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.specs import SECOND, normalize_keys
from swarmpy.pki.backup import CHUNK_BYTES, SALT_BYTES, BackupError
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.cluster.defaults import stored_values
from swarmpy.plan.restore import DEFAULT_GRACE, MAX_GRACE
from swarmpy.ports import RestoreRequest
from swarmpy.state.changes import Delete
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams import backup_file

PASSPHRASE_HEADER = "X-Swarmpy-Passphrase"  # noqa: S105  a header's name
MIN_PASSPHRASE_LENGTH = 8
ALREADY_MEMBER = (
    "This node is already part of a swarm. Restore on a machine that is not, or run 'swarmpy leave' first. "
    "To only check the backup, use --dry-run."
)

RESTORED = "cluster restored"
VERIFIED = "backup verified"
"""The audit log's phrases for a restore, and for a dry run, which only reads the backup."""


class _ReconnectBody(msgspec.Struct, frozen=True, rename="pascal"):
    address: str = ""
    force: bool = False


class BackupApi:
    """Handlers for /swarmpy/v1/backup, /restore and /reconnect."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._lock = asyncio.Lock()

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("POST", "/swarmpy/v1/backup", self.backup, audit="backup taken"),
            Route("POST", "/swarmpy/v1/restore", self.restore, audit=(RESTORED, VERIFIED)),
            Route("POST", "/swarmpy/v1/reconnect", self.reconnect, audit="node reconnected"),
        ]

    async def backup(self, request: web.Request) -> web.StreamResponse:
        """Respond with an encrypted backup of the cluster state, taken with one linearizable read."""
        passphrase = _passphrase(request)
        if len(passphrase) < MIN_PASSPHRASE_LENGTH:
            raise HttpError(
                400, f"the passphrase is too short: use at least {MIN_PASSPHRASE_LENGTH} characters"
            )
        state = await self._context.control().read_state()
        require_cluster(state)
        now = self._context.clock.now()
        salt = self._context.entropy.token(SALT_BYTES)
        data = await shielded(self._in_thread(lambda: backup_file.write(state, now, passphrase, salt)))
        await audit(request, index=state.version, bytes=len(data))
        response = web.StreamResponse(headers={"Content-Type": "application/octet-stream"})
        response.content_length = len(data)
        await response.prepare(request)
        for start in range(0, len(data), CHUNK_BYTES):
            await response.write(data[start : start + CHUNK_BYTES])
        return response

    async def restore(self, request: web.Request) -> web.Response:
        """Open the backup in the body and, unless this is a dry run, become the manager of its cluster."""
        passphrase = _passphrase(request)
        local = self._context.local
        dry_run = body.strict_flag(request, "dry_run")
        grace = grace_period(request, default=DEFAULT_GRACE)
        if not dry_run and local.view().state != "inactive":
            raise HttpError(503, ALREADY_MEMBER)
        data = await _read_backup(request)
        try:
            opened = await shielded(self._in_thread(lambda: backup_file.read(data, passphrase)))
        except BackupError as error:
            raise HttpError(400, str(error)) from None
        if dry_run:
            cluster = require_cluster(opened.state).id
            await audit(request, VERIFIED, cluster=cluster, index=opened.state.version)
            return render.json_response({"backup": summary(opened), "manager": None})
        with plain_errors():
            manager = await become_manager(self._context, request, opened.state, grace)
        return render.json_response({"backup": summary(opened), "manager": manager})

    async def reconnect(self, request: web.Request) -> web.Response:
        """Point this node at a manager, and respond once it has a session with the leader."""
        raw = normalize_keys(_ReconnectBody, await body.read_required_object(request))
        params = body.convert(_ReconnectBody, raw)
        if not params.address.strip():
            raise HttpError(400, "a manager's address is required: give it as HOST:PORT")
        with plain_errors():
            await shielded(self._context.local.reconnect(params.address, force=params.force))
        await audit(request, manager=params.address)
        managers = self._context.local.view().managers
        return render.json_response({"managers": [{"id": key, "address": at} for key, at in managers]})

    async def _in_thread[T](self, job: Callable[[], T]) -> T:
        """Run one job at a time, because each needs the memory for scrypt and a copy of the state."""
        async with self._lock:
            return await asyncio.to_thread(job)


async def become_manager(
    context: ApiContext, request: web.Request, state: ClusterState, grace: int
) -> render.Json:
    """Restore `state` with the request's addresses, and describe the new manager. Raises ClusterError."""
    query = request.query
    cluster = require_cluster(state)
    muted = list(state.receivers) if body.strict_flag(request, "no_notify") else []
    state = state.with_changes([Delete("receiver", item.id) for item in muted], state.version, state.at)
    restore_request = RestoreRequest(
        state=state,
        listen_address=query.get("listen_addr", ""),
        advertise_address=query.get("advertise_addr", ""),
        data_path_address=query.get("data_path_addr", ""),
        availability=query.get("availability") or "active",
        grace=grace,
        force=body.strict_flag(request, "force"),
    )
    node_id, address = await shielded(context.local.restore(restore_request))
    await audit(request, RESTORED, cluster=cluster.id, index=state.version)
    manager = {"id": node_id, "address": address, "grace_period": grace // SECOND}
    if cluster.unlock_key:
        manager["unlock_key"] = cluster.unlock_key
    if muted:
        manager["receivers_removed"] = True
    if len(state.addresses):
        manager["addresses_suspended"] = sorted(item.name for item in state.addresses)
    if users := sorted(user.name for user in state.users if user.credentials):
        manager["users_suspended"] = users
    if cluster.snapshots is not None:
        manager["snapshots_suspended"] = True
    return manager


def _passphrase(request: web.Request) -> str:
    try:
        passphrase = base64.b64decode(request.headers.get(PASSPHRASE_HEADER, ""), validate=True).decode()
    except ValueError:
        passphrase = ""
    if not passphrase:
        raise HttpError(400, f"the {PASSPHRASE_HEADER} header must hold a UTF-8 passphrase in base64")
    return passphrase


def grace_period(request: web.Request, *, default: int) -> int:
    """Parse the request's grace period, which is in seconds, and return it in ns."""
    if not (text := request.query.get("grace_period", "")):
        return default
    if not (text.isascii() and text.isdigit() and len(text) < 10 and int(text) * SECOND <= MAX_GRACE):
        raise HttpError(
            400, f"invalid grace period {text[:32]!r}: use 0 to {MAX_GRACE // SECOND} seconds (7 days)"
        )
    return int(text) * SECOND


async def _read_backup(request: web.Request) -> bytearray:
    data = bytearray()
    async for chunk in request.content.iter_any():
        data += chunk
        if len(data) > backup_file.MAX_BYTES:
            raise HttpError(
                413, f"the file is too large for a backup: over {backup_file.MAX_BYTES >> 20} MiB"
            )
    return data


def summary(opened: backup_file.Backup) -> render.Json:
    """Describe a backup by the names of its objects, without their content."""
    state = opened.state
    cluster = opened.stored_cluster
    return {
        "created_at": render.timestamp(opened.manifest.created_at),
        "version": opened.manifest.swarmpy_version,
        "cluster": cluster.id,
        "index": state.version,
        "nodes": [
            {
                "id": node.id,
                "name": node.hostname,
                "role": node.role.api_name,
                "address": node.status.address,
                "down": node.status.state is NodeState.DOWN,
                "labels": node.view.labels,
            }
            for node in sorted(state.nodes, key=lambda item: item.hostname)
        ],
        "services": sorted(item.name for item in state.listed(SERVICE)),
        "networks": sorted(item.name for item in state.listed(NETWORK)),
        "secrets": sorted(item.name for item in state.listed(SECRET)),
        "configs": sorted(item.name for item in state.listed(CONFIG)),
        "volumes": sorted({item.name for item in state.volumes}),
        "receivers": sorted(item.name for item in state.receivers),
        "images": _needed_images(state),
        "new_defaults": new_defaults.find(
            cluster.view.labels,
            stored_values(cluster),
            [json.loads(item.spec) for item in state.listed(SERVICE)],
        ),
    }


def _needed_images(state: ClusterState) -> list[render.Json]:
    """List the images that the services run, and those of their held updates."""
    users: dict[tuple[str, bool], set[str]] = {}
    for service in state.services:
        for spec in (service.view, service.requested.view):
            container = spec.task_template.container
            users.setdefault((container.image, bool(pushed_id(container))), set()).add(service.name)
    return [
        {"image": image, "pushed": pushed, "services": sorted(names)}
        for (image, pushed), names in sorted(users.items())
    ]
