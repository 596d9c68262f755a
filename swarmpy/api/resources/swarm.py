"""Swarm endpoints: init, join, leave, inspect, update and unlock."""

import msgspec
from aiohttp import web

from swarmpy.api import demotion, departure, render
from swarmpy.api import request as body
from swarmpy.api.audit import audit
from swarmpy.api.context import LOCKED, NO_SWARM, ApiContext, shielded
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.resources.ca import prepare_rotation, take_request
from swarmpy.api.router import Route
from swarmpy.model.commands import UpdateCluster
from swarmpy.model.network.tunnels import UnderlaySpec
from swarmpy.model.objects import Cluster
from swarmpy.model.specs import SwarmSpec, compact_json, normalize_keys, swarm_view
from swarmpy.pki import ca, tokens
from swarmpy.ports import InitRequest, JoinRequest
from swarmpy.ports.cluster import ALREADY_MEMBER, LEAVE_LAST_MANAGER
from swarmpy.state.cluster_state import ClusterState

NOT_MEMBER = "This node is not part of a swarm"
NOT_LOCKED = "swarm is not locked"
LEAVE_LOCKED = (
    "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message."
)
LEAVE_MANAGER = (
    "You are attempting to leave the swarm on a node that is participating as a manager. {danger}"
    "The only way to restore a swarm that has lost consensus is to reinitialize it with "
    "`--force-new-cluster`. Use `--force` to suppress this message."
)


class _InitBody(msgspec.Struct, frozen=True, rename="pascal"):
    listen_addr: str = ""
    advertise_addr: str = ""
    data_path_addr: str = ""
    data_path_port: int = 0
    default_addr_pool: tuple[str, ...] = ()
    subnet_size: int = 0
    force_new_cluster: bool = False
    auto_lock_managers: bool = False
    availability: str = ""
    spec: dict[str, object] = {}
    underlay: UnderlaySpec = UnderlaySpec()


class _JoinBody(msgspec.Struct, frozen=True, rename="pascal"):
    listen_addr: str = ""
    advertise_addr: str = ""
    data_path_addr: str = ""
    remote_addrs: tuple[str, ...] = ()
    join_token: str = ""
    availability: str = ""


class _UnlockBody(msgspec.Struct, frozen=True, rename="pascal"):
    unlock_key: str = ""


class SwarmApi:
    """Handlers for /swarm."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarm", self.inspect),
            Route("POST", "/swarm/init", self.init),
            Route("POST", "/swarm/join", self.join),
            Route("POST", "/swarm/leave", self.leave),
            Route("POST", "/swarm/update", self.update),
            Route("GET", "/swarm/unlockkey", self.unlock_key),
            Route("POST", "/swarm/unlock", self.unlock, audit="manager unlocked"),
        ]

    async def inspect(self, _request: web.Request) -> web.Response:
        """GET /swarm."""
        return render.json_response(
            render.cluster_with_tokens(_cluster(await self._context.control().read_state()))
        )

    async def init(self, request: web.Request) -> web.Response:
        """POST /swarm/init. Returns the node ID as a JSON string."""
        params = body.convert(_InitBody, normalize_keys(_InitBody, await body.read_required_object(request)))
        _address("ListenAddr", params.listen_addr)
        text = compact_json(normalize_keys(SwarmSpec, params.spec))
        with plain_errors():
            view = swarm_view(text)
        if view.name not in {"", "default"}:
            raise HttpError(400, 'swarm spec must be named "default"')
        if not params.force_new_cluster:
            self._require_inactive()
        init_request = InitRequest(
            listen_address=params.listen_addr,
            advertise_address=params.advertise_addr,
            data_path_address=params.data_path_addr,
            data_path_port=params.data_path_port,
            address_pools=params.default_addr_pool,
            subnet_size=params.subnet_size,
            force_new_cluster=params.force_new_cluster,
            auto_lock=params.auto_lock_managers or view.encryption_config.auto_lock_managers,
            availability=_availability(params.availability),
            spec=text,
            underlay=params.underlay,
        )
        with plain_errors():
            return render.json_response(await shielded(self._context.local.init(init_request)))

    async def join(self, request: web.Request) -> web.Response:
        """POST /swarm/join."""
        params = body.convert(_JoinBody, normalize_keys(_JoinBody, await body.read_required_object(request)))
        _address("ListenAddr", params.listen_addr)
        if not params.remote_addrs:
            raise HttpError(400, "at least 1 RemoteAddr is required to join")
        for address in params.remote_addrs:
            _address("remoteAddr", address)
        self._require_inactive()
        join_request = JoinRequest(
            remote_addresses=params.remote_addrs,
            token=params.join_token,
            listen_address=params.listen_addr,
            advertise_address=params.advertise_addr,
            data_path_address=params.data_path_addr,
            availability=_availability(params.availability),
        )
        with plain_errors():
            await self._context.local.join(join_request)
        return web.Response()

    async def leave(self, request: web.Request) -> web.Response:
        """POST /swarm/leave."""
        force = body.loose_flag(request, "force")
        view = self._context.local.view()
        if view.state == "inactive":
            raise HttpError(503, NOT_MEMBER)
        if view.state == "locked" and not force:
            raise HttpError(503, LEAVE_LOCKED)
        if view.is_manager:
            await demotion.wait_for_own(self._context.local, force=force)
        if self._context.local.view().is_manager and not force:
            raise HttpError(503, await self._manager_warning())
        remaining = await departure.hand_over(self._context.local, view.node_id)
        if remaining and not force:
            raise HttpError(503, f"{remaining}. To leave without them, use --force")
        with plain_errors(FailedPrecondition=503):
            await shielded(self._context.local.leave(force=force))  # never leave halfway
        return departure.response(remaining)

    async def _manager_warning(self) -> str:
        """Return the warning for a manager that tries to leave without `--force`."""
        control = self._context.local.control
        reachable = 0
        total = 0
        if control is not None:
            with plain_errors():
                state = await control.read_state()
                managers = await control.managers()
            manager_ids = [node.id for node in state.nodes if node.manager_address]
            total = len(manager_ids)
            reachable = sum(key in managers.reachable or key == managers.leader for key in manager_ids)
        if total == 1:
            return LEAVE_LAST_MANAGER
        if total and reachable - 1 <= total // 2:
            return LEAVE_MANAGER.format(
                danger=f"Removing this node leaves {reachable - 1} managers out of {total}. "
                "Without a Raft quorum your swarm will be inaccessible. "
            )
        return LEAVE_MANAGER.format(danger="Doing so may lose the consensus of your cluster. ")

    async def update(self, request: web.Request) -> web.Response:
        """POST /swarm/update. Replaces the whole spec, and may rotate tokens, keys or the root CA."""
        raw = normalize_keys(SwarmSpec, await body.read_object(request))
        version = body.version_index(request, "swarm")
        rotate_worker = body.strict_flag(request, "rotateWorkerToken")
        rotate_manager = body.strict_flag(request, "rotateManagerToken")
        rotate_key = body.strict_flag(request, "rotateManagerUnlockKey")
        state = await self._context.control().read_state()
        cluster = _cluster(state)
        rotation_request = take_request(raw, cluster)
        text = compact_json(raw)
        with plain_errors():
            view = swarm_view(text)
        if view.name not in {"", "default"}:
            raise HttpError(400, 'swarm spec must be named "default"')
        random_bytes = self._context.entropy.token
        digest = ca.digest(cluster.root_cert.encode())
        autolock = view.encryption_config.auto_lock_managers
        had_autolock = bool(cluster.unlock_key)
        needs_key = autolock and (rotate_key or not had_autolock)
        command = UpdateCluster(
            request_id=self._context.request_id(request),
            version=version,
            spec=text,
            new_worker_token=tokens.make_token(digest, random_bytes) if rotate_worker else "",
            new_manager_token=tokens.make_token(digest, random_bytes) if rotate_manager else "",
            new_unlock_key=tokens.make_unlock_key(random_bytes) if needs_key else "",
            root_rotation=await prepare_rotation(self._context, state, cluster, rotation_request),
        )
        await self._context.submit(command)
        if needs_key or autolock != had_autolock:
            await shielded(self._context.local.sync_autolock())
        return web.Response()

    async def unlock_key(self, _request: web.Request) -> web.Response:
        """GET /swarm/unlockkey. The key is "" if autolock is off."""
        cluster = _cluster(await self._context.control().read_state())
        return render.json_response({"UnlockKey": cluster.unlock_key})

    async def unlock(self, request: web.Request) -> web.Response:
        """POST /swarm/unlock."""
        params = body.convert(_UnlockBody, normalize_keys(_UnlockBody, await body.read_object(request)))
        state = self._context.local.view().state
        if state == "inactive":
            raise HttpError(503, NO_SWARM)
        if state != "locked":
            raise HttpError(409, NOT_LOCKED)
        with plain_errors(PermissionDenied=401, FailedPrecondition=409):
            await shielded(self._context.local.unlock(params.unlock_key))
        await audit(request)
        return web.Response()

    def _require_inactive(self) -> None:
        state = self._context.local.view().state
        if state != "inactive":
            raise HttpError(503, LOCKED if state == "locked" else ALREADY_MEMBER)


def _cluster(state: ClusterState) -> Cluster:
    if state.cluster is None:
        raise HttpError(503, "the cluster is still being initialised; try again")
    return state.cluster


def _address(field: str, text: str) -> None:
    if not text.strip():
        raise HttpError(400, f'invalid {field} "{text}": invalid empty address')


def _availability(text: str) -> str:
    value = text.lower() or "active"
    if value not in {"active", "pause", "drain"}:
        raise HttpError(400, f'invalid Availability: "{text}"')
    return value
