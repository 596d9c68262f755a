"""`/swarmpy/v1/addresses`: the floating addresses and DNS names through which visitors reach the cluster."""

import ipaddress

from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.router import Route
from swarmpy.features.addresses.api.method import Method, NewAddress
from swarmpy.features.addresses.plan.admission import check_new
from swarmpy.model.commands import AddAddress, RemoveAddress, ResumeAddress
from swarmpy.model.kinds import ADDRESS
from swarmpy.model.objects import Address
from swarmpy.state.cluster_state import ClusterState


class AddressesApi:
    """Handlers for addresses. What differs between the two types is left to `floating` and `dns`."""

    def __init__(self, context: ApiContext, floating: Method, dns: Method) -> None:
        self._context = context
        self._methods = {"floating": floating, "dns": dns}

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/addresses", self.list_all),
            Route("POST", "/swarmpy/v1/addresses", self.add),
            Route("GET", "/swarmpy/v1/addresses/{id}", self.inspect),
            Route("DELETE", "/swarmpy/v1/addresses/{id}", self.remove),
            Route("POST", "/swarmpy/v1/addresses/{id}/resume", self.resume),
        ]

    async def list_all(self, _request: web.Request) -> web.Response:
        """Return the addresses, sorted by name."""
        state = await self._context.control().read_state()
        addresses = sorted(state.addresses, key=lambda address: address.name)
        return render.json_response({"addresses": [self._render(state, address) for address in addresses]})

    async def inspect(self, request: web.Request) -> web.Response:
        """Return one address."""
        state = await self._context.control().read_state()
        return render.json_response(self._render(state, _find(state, request.match_info["id"])))

    async def add(self, request: web.Request) -> web.Response:
        """Check that the cluster may claim an address, and store it."""
        state = await self._context.control().read_state()
        new = body.convert(NewAddress, await body.read_required_object(request))
        if new.ttl is not None and not new.dns:
            raise HttpError(400, "only a DNS name has a TTL: add --dns, or leave out --ttl")
        method = self._methods["dns" if new.dns else "floating"]
        with plain_errors():
            address = method.parse(new)
            check_new(state, address)
            address, warnings = await method.prepare(state, address)
        command = AddAddress(request_id=self._context.request_id(request), address=address)
        result = await self._context.submit(command)
        return render.json_response({"id": result.id, "warnings": warnings}, 201)

    async def remove(self, request: web.Request) -> web.Response:
        """Remove an address."""
        address = _find(await self._context.control().read_state(), request.match_info["id"])
        command = RemoveAddress(request_id=self._context.request_id(request), id=address.id)
        result = await self._context.submit(command)
        return render.json_response({"id": address.id, "warnings": result.warnings})

    async def resume(self, request: web.Request) -> web.Response:
        """Let a restored cluster claim an address, after the same checks as for a new one."""
        state = await self._context.control().read_state()
        address = _find(state, request.match_info["id"])
        warnings: list[str] = []
        if address.suspended:
            with plain_errors():
                _, warnings = await self._methods[address.method].prepare(state, address)
            await self._context.submit(
                ResumeAddress(request_id=self._context.request_id(request), id=address.id)
            )
        return render.json_response({"id": address.id, "warnings": warnings})

    def _render(self, state: ClusterState, address: Address) -> render.Json:
        rendered = {
            "id": address.id,
            "address": address.name,
            "type": address.method,
            "constraints": address.constraints,
            "created_at": render.timestamp(address.created_at),
            **self._methods[address.method].describe(state, address),
        }
        if address.suspended:
            rendered.update(status="suspended", error="")
        return rendered


def _find(state: ClusterState, reference: str) -> Address:
    """Look an address up by its ID, or by any spelling of its name."""
    try:
        name = str(ipaddress.ip_address(reference))
    except ValueError:
        name = reference.removesuffix(".")
    address = state.addresses.get(reference) or state.named(ADDRESS, name)
    if address is None:
        raise HttpError(404, f"address {reference} not found: see 'swarmpy address ls'")
    return address
