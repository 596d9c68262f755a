"""Secret and config endpoints: Docker's, plus `/swarmpy/v1/…/revisions`, which replaces the content."""

import base64
from typing import Any, Literal

import msgspec
from aiohttp import web

from swarmpy.api import filters, lookup, render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import plain_errors
from swarmpy.api.router import Route
from swarmpy.model.commands import CreateFile, RemoveFile, ReviseFile, UpdateFile
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.objects import StoredFile
from swarmpy.model.specs import FileSpec, compact_json, convert_spec, normalize_keys, parse_spec
from swarmpy.plan.access.roles import DEPLOY, READ

_FILTERS = ("id", "label", "name", "names")


class _RevisionBody(msgspec.Struct, frozen=True, rename="pascal"):
    data: bytes


def split_data(raw: dict[str, Any]) -> tuple[str, bytes]:
    """Split a request into the spec to store and its decoded Data. Raises HttpError."""
    with plain_errors():
        spec = parse_spec(compact_json(normalize_keys(FileSpec, raw)))
        data = convert_spec(FileSpec, spec).data
    spec.pop("Data", None)
    return compact_json(spec), data


class SecretsConfigsApi:
    """Handlers for either /secrets or /configs."""

    def __init__(self, context: ApiContext, kind: Literal["secret", "config"]) -> None:
        self._context = context
        self._name = kind
        self._kind = REGISTRY[kind]

    def routes(self) -> list[Route]:
        """Declare the routes."""
        base = f"/{self._kind.table}"
        return [
            Route("GET", base, self.list, READ),
            Route("POST", f"{base}/create", self.create, DEPLOY),
            Route("GET", f"{base}/{{id}}", self.inspect, READ),
            Route("DELETE", f"{base}/{{id}}", self.remove, DEPLOY),
            Route("POST", f"{base}/{{id}}/update", self.update, DEPLOY),
            Route("POST", f"/swarmpy/v1{base}/{{id}}/revisions", self.revise, DEPLOY),
        ]

    async def list(self, request: web.Request) -> web.Response:
        """List the current revision of each object."""
        selector = filters.parse(request.query.get("filters", "")).restrict_to(_FILTERS)
        state = await self._context.control().read_state()
        return render.json_response(
            [
                self._render(item)
                for item in state.listed(self._kind)
                if selector.match_prefix("id", item.id)
                and selector.match_prefix("name", item.name)
                and selector.match_exact("names", item.name)
                and selector.match_labels("label", item.view.labels)
            ]
        )

    async def inspect(self, request: web.Request) -> web.Response:
        """Inspect an object. An old revision is found only by its full ID."""
        return render.json_response(self._render(await self._find(request)))

    async def create(self, request: web.Request) -> web.Response:
        """Create an object with its first revision."""
        spec, data = split_data(await body.read_required_object(request))
        request_id = self._context.request_id(request)
        key = self._context.new_id()
        command = CreateFile(request_id=request_id, kind=self._name, id=key, spec=spec, data=data)
        return render.json_response({"ID": (await self._context.submit(command)).id}, 201)

    async def update(self, request: web.Request) -> web.Response:
        """Update the labels, the only change that Docker allows."""
        spec, data = split_data(await body.read_required_object(request))
        version = body.version_index(request, self._name)
        request_id = self._context.request_id(request)
        item = await self._find(request)
        await self._context.submit(
            UpdateFile(
                request_id=request_id, kind=self._name, id=item.id, version=version, spec=spec, data=data
            )
        )
        return web.Response()

    async def revise(self, request: web.Request) -> web.Response:
        """Add a revision from {"Data": BASE64}. Return its ID and the services being updated to it."""
        data = body.convert(_RevisionBody, await body.read_required_object(request)).data
        before = await self._context.control().read_state()
        item = lookup.find(self._kind, before, request.match_info["id"])
        request_id = self._context.request_id(request)
        key = self._context.new_id()
        result = await self._context.submit(
            ReviseFile(request_id=request_id, kind=self._name, id=item.id, new_id=key, data=data)
        )
        old = {revision.id for revision in before.revisions(self._kind, item.name)} - {result.id}
        services = [{"ID": entry.id, "Name": entry.name} for entry in before.services_using(self._kind, old)]
        return render.json_response({"ID": result.id, "Services": services})

    async def remove(self, request: web.Request) -> web.Response:
        """Remove an object with all its revisions."""
        request_id = self._context.request_id(request)
        item = await self._find(request)
        await self._context.submit(RemoveFile(request_id=request_id, kind=self._name, id=item.id))
        return web.Response(status=204)

    async def _find(self, request: web.Request) -> StoredFile:
        item: StoredFile = lookup.find(
            self._kind, await self._context.control().read_state(), request.match_info["id"]
        )
        return item

    def _render(self, item: StoredFile) -> render.Json:
        spec = {"Labels": {}, **parse_spec(item.spec)}
        if "data" not in self._kind.redacted:
            spec["Data"] = base64.b64encode(item.data).decode()
        return {**render.object_meta(item), "Spec": spec, "Revision": item.revision}
