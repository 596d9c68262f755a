"""`/swarmpy/v1/users` and `/swarmpy/v1/listener`. A credential appears in one reply, and never again."""

from typing import Annotated

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.router import Route
from swarmpy.features.users.api.settings import spare_connection
from swarmpy.features.users.api.supervisor import ListenerSupervisor
from swarmpy.features.users.plan.admission import check_name
from swarmpy.model import commands as c
from swarmpy.model import user_tokens
from swarmpy.model.kinds import USER
from swarmpy.model.objects import Credential, User, UserRole
from swarmpy.model.specs import SECOND
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.users import pki
lazy from swarmpy.plan.lookup.routes import cluster_settings

_Duration = Annotated[int, msgspec.Meta(ge=0, le=100 * 366 * 24 * 3600 * SECOND)]


class _Body(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", forbid_unknown_fields=True):
    """Durations are in ns, and count from the manager's clock, which also decides when they are over."""


class _Create(_Body, frozen=True, kw_only=True):
    name: str
    role: UserRole
    stacks: tuple[str, ...] = ()
    grants: tuple[str, ...] = ()
    expires_in: _Duration = 0
    docker_host: str = ""


class _Update(_Body, frozen=True, kw_only=True):
    role: UserRole | None = None
    add_stacks: tuple[str, ...] = ()
    remove_stacks: tuple[str, ...] = ()
    all_stacks: bool = False
    add_grants: tuple[str, ...] = ()
    remove_grants: tuple[str, ...] = ()
    expires_in: _Duration | None = None
    resume: bool = False


class _Rotate(_Body, frozen=True, kw_only=True):
    grace: _Duration = 0
    expires_in: _Duration | None = None
    docker_host: str = ""


class _Listener(_Body, frozen=True, kw_only=True):
    port: Annotated[int, msgspec.Meta(ge=0, le=65535)] | None = None
    rotate_root: bool = False


class UsersApi:
    """Handlers for users and for the listener's settings."""

    def __init__(self, context: ApiContext, listener: ListenerSupervisor) -> None:
        self._context = context
        self._listener = listener

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/users", self.list_users),
            Route("POST", "/swarmpy/v1/users", self.create),
            Route("GET", "/swarmpy/v1/users/{id}", self.inspect),
            Route("POST", "/swarmpy/v1/users/{id}", self.update),
            Route("DELETE", "/swarmpy/v1/users/{id}", self.remove),
            Route("POST", "/swarmpy/v1/users/{id}/rotate", self.rotate),
            Route("GET", "/swarmpy/v1/listener", self.inspect_listener),
            Route("POST", "/swarmpy/v1/listener", self.update_listener),
        ]

    async def list_users(self, _request: web.Request) -> web.Response:
        """List the users by name."""
        state = await self._context.control().read_state()
        users = sorted(state.users, key=lambda user: user.name)
        return render.json_response([self._render(state, user) for user in users])

    async def inspect(self, request: web.Request) -> web.Response:
        """Return one user."""
        return render.json_response(self._render(*await self._find(request)))

    async def create(self, request: web.Request) -> web.Response:
        """Create a user, and return its token. With `DockerHost`, also a client certificate for that host."""
        self._context.control()
        params = body.convert(_Create, await body.read_required_object(request))
        with plain_errors():
            check_name(params.name)
        state = await self._context.control().read_state()
        if state.has_dashboard and state.cluster and state.cluster.api is None:  # a token names the root
            cert, key = pki.create_root(self._context.clock.now())
            await self._submit(c.UpdateApi(cert=cert, key=key))
            state = await self._context.control().read_state()
        credentials, reply = self._issue(state, params.name, params.docker_host)
        user = User(
            id=self._context.new_id(),
            name=params.name,
            role=params.role,
            stacks=params.stacks,
            grants=params.grants,
            expires_at=self._expiry(params.expires_in) or 0,
            credentials=credentials,
            hosts=(params.docker_host,) if params.docker_host else (),
        )
        await self._submit(c.CreateUser(user=user))
        return render.json_response({"ID": user.id, **reply}, 201)

    async def update(self, request: web.Request) -> web.Response:
        """Change the settings that the body contains."""
        _, user = await self._find(request)
        fields = msgspec.structs.asdict(body.convert(_Update, await body.read_required_object(request)))
        expires_at = self._expiry(fields.pop("expires_in"))
        await self._submit(c.UpdateUser(id=user.id, expires_at=expires_at, **fields))
        return web.Response()

    async def rotate(self, request: web.Request) -> web.Response:
        """Replace the user's credentials, and reply as `create` does. The old ones work for `Grace`."""
        state, user = await self._find(request)
        params = body.convert(_Rotate, await body.read_object(request))
        now = self._context.clock.now()
        if params.expires_in is None and 0 < user.expires_at <= now:
            raise HttpError(
                400, f"user {user.name} has expired, so a new token would not work: add --expires"
            )
        credentials, reply = self._issue(state, user.name, params.docker_host)
        hosts = (params.docker_host,) if params.docker_host else ()
        rotation = c.Rotation(credentials=credentials, hosts=hosts, at=now, old_until=now + params.grace)
        await self._submit(
            c.UpdateUser(id=user.id, expires_at=self._expiry(params.expires_in), rotation=rotation)
        )
        return render.json_response({"ID": user.id, **reply})

    async def remove(self, request: web.Request) -> web.Response:
        """Remove a user, which ends its requests and streams on all managers."""
        await self._submit(c.RemoveUser(id=(await self._find(request))[1].id))
        return web.Response(status=204)

    async def inspect_listener(self, _request: web.Request) -> web.Response:
        """Return the port, the root certificate, and why this manager does not listen, if it should."""
        control = self._context.control()
        cluster = (await control.read_state()).cluster
        api = cluster.api if cluster else None
        return render.json_response(
            {
                "Port": api.port if api else 0,
                "Certificate": api.cert if api else "",
                "Error": await self._listener.reconcile(control),
            }
        )

    async def update_listener(self, request: web.Request) -> web.Response:
        """Set the port, or replace the root and with it every credential. Replies as a GET does."""
        self._context.control()
        params = body.convert(_Listener, await body.read_required_object(request))
        cert, key = pki.create_root(self._context.clock.now())
        await self._submit(c.UpdateApi(port=params.port, rotate=params.rotate_root, cert=cert, key=key))
        return await self.inspect_listener(request)

    async def _find(self, request: web.Request) -> tuple[ClusterState, User]:
        state = await self._context.control().read_state()
        reference = request.match_info["id"]
        # No ID prefixes: a mistyped name must not remove, or give a token to, someone else.
        if (user := state.users.get(reference) or state.named(USER, reference)) is None:
            raise HttpError(404, f"user {reference} not found")
        return state, user

    async def _submit(self, command: c.UserCommand) -> None:
        """Submit a command that changes a user.

        A client's request ID is not used: a repeated request would return a token that was not stored.
        """
        spare_connection.get()()
        with plain_errors():
            await self._context.submit(command)

    def _expiry(self, duration: int | None) -> int | None:
        return duration and self._context.clock.now() + duration

    def _issue(self, state: ClusterState, name: str, host: str) -> tuple[tuple[Credential, ...], render.Json]:
        """Return new credentials as they are stored, and as the client gets them."""
        if (api := state.cluster.api if state.cluster else None) is None:
            raise HttpError(
                400, "users need the API listener: turn it on with 'swarmpy swarm update --api-port 2376'"
            )
        secret = self._context.entropy.token(user_tokens.SECRET_BYTES)
        token = user_tokens.make_token(pki.digest(api.cert), secret)
        credentials: tuple[Credential, ...] = (Credential(user_tokens.digest(token.encode())),)
        reply: render.Json = {"Token": token, "Port": api.port}
        settings = cluster_settings(state)
        if dashboard := settings.dashboard_route:
            reply["Dashboard"] = settings.url(dashboard)
        if host:
            if pki.host_name(host) is None:
                raise HttpError(400, f"invalid host {host!r}: use a manager's DNS name or IP address")
            certificate, key = pki.issue_client(api.cert, api.key, name)
            credentials += (Credential(pki.digest(certificate)),)
            reply["TLS"] = {"CA": api.cert, "Certificate": certificate, "Key": key}
        return credentials, reply

    def _render(self, state: ClusterState, user: User) -> render.Json:
        now = self._context.clock.now()
        # The user of a followed stack acts without credentials.
        is_active = user.credentials or any(follow.user_id == user.id for follow in state.follows)
        retiring = [one.expires_at for one in user.credentials if one.expires_at > now]
        if 0 < user.expires_at <= now:
            status = "expired"
        elif user.is_suspended:
            status = "suspended"
        elif is_active:
            status = "active"
        else:
            status = "revoked"
        return {
            "ID": user.id,
            "Name": user.name,
            "Role": user.role,
            "Stacks": user.stacks,
            "Grants": user.grants,
            "State": status,
            "ExpiresAt": render.timestamp(user.expires_at) if user.expires_at else None,
            "OldTokensExpireAt": render.timestamp(max(retiring)) if retiring else None,
            "DockerHosts": user.hosts,
            "CreatedAt": render.timestamp(user.created_at),
            "UpdatedAt": render.timestamp(user.updated_at),
        }
