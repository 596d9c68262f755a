"""`/swarmpy/v1/stacks/{name}/env`: the stored variables of a followed stack."""

from collections.abc import Callable

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.audit import audit
from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.router import Route, Target
from swarmpy.features.git.api.trial import Trial
from swarmpy.features.git.plan import settings as rules
from swarmpy.features.git.plan import status, variables
from swarmpy.features.git.port import GitPorts
from swarmpy.model.commands import ChangeVariables
from swarmpy.plan.access.roles import DEPLOY, READ_VALUES

_ADVICE = "To store the change for a later commit, add --no-deploy."


class _Change(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The fields of `ChangeVariables` that a client chooses."""

    previews: bool = False
    path: str = ""
    values: dict[str, str] = {}
    remove: tuple[str, ...] = ()
    remove_file: bool = False
    confirm: tuple[str, ...] = ()
    deploy: bool = True
    content: bytes = b""


class EnvApi:
    """Handlers for `stack env`."""

    def __init__(self, context: ApiContext, ports: Callable[[], GitPorts]) -> None:
        self._context = context
        self._ports = ports

    def routes(self) -> list[Route]:
        """Declare the routes."""
        path = "/swarmpy/v1/stacks/{name}/env"
        own = Target.STACK_OR_PREVIEW
        return [
            Route("GET", path, self.list_all, READ_VALUES, own, audit="stack variables revealed"),
            Route("POST", path, self.change, DEPLOY, own),
        ]

    async def list_all(self, request: web.Request) -> web.Response:
        """Return the names, and with `reveal` the values. A preview has those that all previews share."""
        state = await self._context.control().read_state()
        stack = request.match_info["name"]
        previews = body.strict_flag(request, "previews")
        reveals = body.strict_flag(request, "reveal")
        if reveals and restricted_user():  # some reach no task, as a build's secrets
            raise HttpError(403, "only an admin can reveal the stored values: leave out --reveal")
        in_use = variables.running(state, variables.affected(state, stack, previews=previews))
        follow = state.follows.get(stack)
        if follow is not None and follow.parent:
            stack = follow.parent
            previews = True
        with plain_errors():
            settings = variables.settings_of(state, stack)
        if reveals:
            await audit(request, stack=stack)
        entries = settings.entries(previews=previews)
        known = {(name, value) for _, name, value in entries}
        rows = []
        for path, name, value in entries:
            by_service = in_use.get(name, {})
            is_unused = value not in by_service.values()
            others = [one for one, used in by_service.items() if is_unused or (name, used) not in known]
            row: render.Json = {"name": name, "path": path, "differs_in": sorted(others)}
            if reveals:
                row["value"] = value
            rows.append(row)
        _, env = variables.stored(settings, previews=previews)
        return render.json_response({"variables": rows, "files": sorted([*env.files, *env.secret_files])})

    async def change(self, request: web.Request) -> web.Response:
        """Change some variables, unless the commit that runs refuses that. Return the builds that follow."""
        stack = request.match_info["name"]
        fields = msgspec.structs.asdict(body.convert(_Change, await body.read_object(request)))
        command = ChangeVariables(request_id=self._context.request_id(request), stack=stack, **fields)
        state = await self._context.control().read_state()
        with plain_errors():
            old = variables.settings_of(state, stack)
            new = variables.changed(old, command)
            rules.check(new)
            if command.deploy and state.follows[stack].branch:
                repository = state.follows[stack].repository
                assert repository is not None
                trial = Trial(self._ports(), repository, state, old, new, advice=_ADVICE)
                await trial.check_running(stack, previews=command.previews)
            await self._context.submit(command)
        after = await self._context.control().read_state()
        builds = []
        for follow in variables.affected(after, stack, previews=command.previews):
            last = status.last_build(after, follow.id)
            if last is not None and last.id not in state.builds:
                builds.append(
                    {
                        "stack": follow.id,
                        "number": last.number,
                        "commit": last.commit,
                        "head": last.head or last.commit,
                    }
                )
        warnings = list(variables.shortfalls(state, old, command))
        return render.json_response({"builds": builds, "warnings": warnings})
