"""Endpoints for the certificates of routes: the ACME settings and the internal CA."""

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.api.router import Route
from swarmpy.model.acme import DEFAULT_DIRECTORY
from swarmpy.model.commands import UpdateAcme
from swarmpy.model.objects import AcmeAccount
from swarmpy.plan.access.roles import READ
lazy from swarmpy.pki import server_certs


class _Settings(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True, forbid_unknown_fields=True):
    email: str | None = None
    directory: str | None = None
    ca_bundle: str | None = msgspec.field(default=None, name="CABundle")
    dns_secret: str | None = msgspec.field(default=None, name="DNSSecret")
    self_check: bool | None = None
    agreed: bool | None = None
    eab_kid: str | None = msgspec.field(default=None, name="EABKeyID")
    eab_key: str | None = msgspec.field(default=None, name="EABKey")


class CertificatesApi:
    """Handlers for /swarmpy/v1/acme and /swarmpy/v1/internal-ca."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/acme", self.inspect),
            Route("POST", "/swarmpy/v1/acme", self.update),
            Route("GET", "/swarmpy/v1/internal-ca", self.internal_ca, READ),
        ]

    async def inspect(self, _request: web.Request) -> web.Response:
        """Return the settings, without the keys."""
        cluster = (await self._context.control().read_state()).cluster
        account = (cluster.acme if cluster else None) or AcmeAccount(directory=DEFAULT_DIRECTORY)
        settings = _Settings(**{name: getattr(account, name) for name in _Settings.__struct_fields__})
        shown = msgspec.structs.replace(settings, agreed=account.enabled, eab_key=None)
        return render.json_response(msgspec.to_builtins(shown))

    async def update(self, request: web.Request) -> web.Response:
        """Change the settings that the body contains."""
        settings = msgspec.structs.asdict(body.convert(_Settings, await body.read_required_object(request)))
        key = server_certs.new_key()
        request_id = self._context.request_id(request)
        await self._context.submit(
            UpdateAcme(request_id=request_id, key=key, thumbprint=server_certs.thumbprint(key), **settings)
        )
        return web.Response()

    async def internal_ca(self, _request: web.Request) -> web.Response:
        """Return the root certificate that clients of routes with `tls=internal` must trust."""
        cluster = (await self._context.control().read_state()).cluster
        if cluster is None or cluster.internal_ca is None:
            raise HttpError(
                404, "there is no internal CA yet: it is created for the first tls=internal route"
            )
        return render.json_response({"Certificate": cluster.internal_ca.cert})
