"""Service endpoints: list, inspect, create, update and remove."""

from collections.abc import Sequence

from aiohttp import web
from msgspec.structs import replace

from swarmpy.api import filters, host_ports, lookup, name_generator, render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.resources.local_networks import explain_local_networks
from swarmpy.api.router import Route
from swarmpy.model.commands import CreateService, RemoveService, RestartService, UpdateService
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Service
from swarmpy.model.specs import ServiceSpec, compact_json, normalize_keys, service_view
from swarmpy.plan.access.roles import DEPLOY, READ
from swarmpy.plan.canary import notes as canary_notes
from swarmpy.plan.canary.status import ROLLED_BACK
from swarmpy.plan.lookup import forward_auth
from swarmpy.plan.network.host_conflicts import takeover_error
from swarmpy.plan.orchestrator.update import ROLLBACK_COMPLETED
from swarmpy.plan.orchestrator.update_failures import ROLLBACK_STARTED, failure_action
from swarmpy.plan.releases import history
from swarmpy.ports.audit import current_caller
from swarmpy.streams import external_volumes, kept_data
lazy from swarmpy.plan.access.admission import admit_step
lazy from swarmpy.plan.admission import release_data

_FILTERS = ("name", "id", "label", "mode", "runtime")
_DOCKER_CLI = "Docker-Client/"
_SpecCommand = CreateService | UpdateService


def _matches(selector: filters.Filters, item: Service) -> bool:
    return (
        selector.match_prefix("name", item.name)
        and selector.match_prefix("id", item.id)
        and selector.match_labels("label", item.view.labels)
        and selector.match_exact("mode", item.view.mode.api_name)
        and selector.match_exact("runtime", "container")
    )


def _hidden_failure(item: Service) -> str:
    """Return the message of a failed update that swarmpy has undone where Swarm would not have, or "".

    `inspect` shows such an update to Docker's CLI as paused. That CLI exits with 0 after a rollback, and
    treats only a paused update as an error.
    """
    canary = item.canary
    if canary is not None and canary.state == "aborted":
        return "" if canary.reason == ROLLED_BACK else canary_notes.summary(item, canary)
    latest = item.requested
    if latest.update is None or latest.update.state not in (ROLLBACK_STARTED, ROLLBACK_COMPLETED):
        return ""
    is_automatic = not latest.previous_spec
    return latest.update.message if is_automatic and not latest.view.sets_failure_action else ""


class ServicesApi:
    """Handlers for /services."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/services", self.list, READ),
            Route("POST", "/services/create", self.create, DEPLOY),
            Route("GET", "/services/{id}", self.inspect, READ),
            Route("POST", "/services/{id}/update", self.update, DEPLOY),
            Route("DELETE", "/services/{id}", self.remove, DEPLOY),
            Route("POST", "/swarmpy/v1/services/{id}/restart", self.restart, DEPLOY),
        ]

    async def list(self, request: web.Request) -> web.Response:
        """GET /services."""
        selector = filters.parse(request.query.get("filters", "")).restrict_to(_FILTERS)
        status = body.strict_flag(request, "status")
        state = await self._context.control().read_state()
        matching = (item for item in state.services if not selector.by_key or _matches(selector, item))
        return render.list_response(
            render.service(item, status=render.service_status(state, item) if status else None)
            for item in matching
        )

    async def inspect(self, request: web.Request) -> web.Response:
        """GET /services/{id}."""
        defaults = body.strict_flag(request, "insertDefaults")
        state = await self._context.control().read_state()
        found = lookup.service(state, request.match_info["id"])
        action = failure_action(state, found.requested) if defaults else ""
        shown = render.service(found, defaults=defaults, failure_action=action)
        is_docker = request.headers.get("User-Agent", "").startswith(_DOCKER_CLI)
        if is_docker and (message := _hidden_failure(found)):
            shown["UpdateStatus"] = shown.get("UpdateStatus", {}) | {"State": "paused", "Message": message}
        return render.json_response(shown)

    async def create(self, request: web.Request) -> web.Response:
        """POST /services/create."""
        spec = await self._read_spec(request)
        command = CreateService(
            request_id=self._context.request_id(request),
            id=self._context.new_id(),
            spec=spec,
            auth=body.registry_auth(request),
            fallback_name=name_generator.generate(self._context.entropy),
        )
        await self._check_host_ports(request, command)
        result_id, warnings = await self._submit_spec(command)
        payload: render.Json = {"ID": result_id}
        if warnings:
            payload["Warnings"] = warnings
        return render.json_response(payload, 201)

    async def update(self, request: web.Request) -> web.Response:
        """POST /services/{id}/update."""
        spec = await self._read_spec(request)
        version = body.version_index(request, "service")
        auth_from = request.query.get("registryAuthFrom", "") or "spec"
        if auth_from not in {"spec", "previous-spec"}:
            raise HttpError(400, f"invalid registryAuthFrom '{auth_from}'")
        rollback = request.query.get("rollback", "")
        if rollback not in {"", "none", "previous"}:
            raise HttpError(400, f"unrecognized rollback option {rollback}")
        state = await self._context.control().read_state()
        command = UpdateService(
            request_id=self._context.request_id(request),
            service=lookup.service(state, request.match_info["id"]).id,
            version=version,
            spec=spec,
            auth=body.registry_auth(request),
            auth_from=auth_from,
            rollback="previous" if rollback == "previous" else "",
        )
        if not command.rollback:
            await self._check_host_ports(request, command)
        _, warnings = await self._submit_spec(command)
        return render.json_response({"Warnings": warnings or None})

    async def _check_host_ports(self, request: web.Request, command: _SpecCommand) -> None:
        """With ?refuse_used_ports=1, refuse a spec that would take a port from a program on a node.

        Without that parameter, the client only gets a warning, because Swarm's clients expect such a spec to
        work.
        """
        if not body.strict_flag(request, "refuse_used_ports"):
            return
        spec = service_view(command.spec)
        state = await host_ports.settled_state(self._context.unfiltered_control(), [spec])
        if error := takeover_error(state, spec):
            # Check the user's permission first: only a user who may publish the port may learn what listens
            # on it.
            admit_step(self._context.rules(), state.at, state, command, restricted_user())
            raise error

    async def _submit_spec(self, command: _SpecCommand) -> tuple[str, tuple[str, ...]]:
        """Submit a create or an update, and return the service's ID and the warnings.

        The nodes are checked for missing volumes first, because a task would create those as soon as it
        starts.
        """
        missing = []
        spec = service_view(command.spec)
        is_rollback = isinstance(command, UpdateService) and command.rollback
        if spec.task_template.container.mounts and not is_rollback:
            control = self._context.unfiltered_control()
            state = await host_ports.settled_state(control, [spec], ports=False)
            missing = await external_volumes.check(control.open_stream, state, spec, restricted_user())
        command, unsaved = await self._after_snapshot(command)
        async with explain_local_networks(self._context):
            result = await self._context.submit(command)
        return result.id, (*result.warnings, *missing, *unsaved)

    async def _after_snapshot(self, command: _SpecCommand) -> tuple[_SpecCommand, Sequence[str]]:
        """Take the snapshot that must precede this change, if one is needed, and wait for it.

        Return the command to submit afterwards, and the snapshot's warnings.
        """
        control = self._context.unfiltered_control()
        before = await control.read_state()
        old = before.services.get(command.service) if isinstance(command, UpdateService) else None
        rollback = isinstance(command, UpdateService) and bool(command.rollback)
        if (need := release_data.need(before, [command], rollback=rollback)) is None:
            return command, []
        now = max(before.at, self._context.clock.now())
        try:
            admit_step(self._context.rules(), now, before, command, restricted_user())
        except ClusterError:
            # Take no snapshot: the leader will refuse the command too, or return the result of an earlier
            # attempt.
            return command, []
        name = service_view(command.spec).name
        joined = history.joined(now, before, need.scope.stack, {name}, current_caller.get())
        if joined:
            need = release_data.within(before, need, joined)
        if need is None:
            return command, []
        kept = await kept_data.before_release(control, need)
        new = (await control.read_state()).services.get(old.id) if old else None
        if isinstance(command, UpdateService) and old and new and new.requested.spec == old.requested.spec:
            # The spec is unchanged, but a rollout may have changed the service's version during the wait.
            command = replace(command, version=new.version)
        return command, kept.warnings

    async def restart(self, request: web.Request) -> web.Response:
        """POST /swarmpy/v1/services/{id}/restart."""
        state = await self._context.control().read_state()
        found = lookup.service(state, request.match_info["id"])
        command = RestartService(request_id=self._context.request_id(request), service=found.id)
        result = await self._context.submit(command)
        return render.json_response({"id": found.id, "warnings": list(result.warnings)})

    async def remove(self, request: web.Request) -> web.Response:
        """DELETE /services/{id}."""
        state = await self._context.control().read_state()
        found = lookup.service(state, request.match_info["id"])
        result = await self._context.submit(
            RemoveService(request_id=self._context.request_id(request), service=found.id)
        )
        if warnings := [*result.warnings, *forward_auth.removal_warnings(state, found)]:
            return render.json_response({"Warnings": warnings})
        return web.Response()

    async def _read_spec(self, request: web.Request) -> str:
        """Return the spec as compact JSON. Types are checked here so that malformed specs never reach the
        leader.
        """
        text = compact_json(normalize_keys(ServiceSpec, await body.read_required_object(request)))
        with plain_errors():
            service_view(text)
        return text
