"""`/swarmpy/v1/stacks/{name}/releases`, `/diff` and `/rollback`: a stack's history, and rollbacks."""

import re
import shlex
from collections.abc import Iterator
from functools import partial
from typing import Annotated, Any

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.audit import audit, skip_default_line
from swarmpy.api.context import ApiContext, restricted_user, shielded
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.router import Route, Target
from swarmpy.features.stacks.api.apply import MAX_MESSAGE_LENGTH, apply_as_release
from swarmpy.features.stacks.api.handlers import error_response, steps_response
from swarmpy.features.stacks.plan import reading
from swarmpy.features.stacks.plan.deploy import Difference, StackError, Step
from swarmpy.features.stacks.plan.deploy.diff import differences
from swarmpy.features.stacks.plan.releases import coverage, progress, rollback, route_verdict, undo, variables
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.features.stacks.streams import read_logs
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.objects import Release, ReleaseSpec, VolumeRestore
from swarmpy.model.specs import FileReference, network_view, parse_spec, service_view
from swarmpy.plan.access.admission import admit_step
from swarmpy.plan.access.roles import DEPLOY, LOGS, READ
from swarmpy.plan.dependencies.conditions import awaits_promotion
from swarmpy.plan.diagnostics import earlier_failures, release_outcome
from swarmpy.plan.problem_types import DAY
from swarmpy.plan.releases import history, specs
from swarmpy.plan.releases.data import has_changed_other_data
from swarmpy.plan.volumes.kept import in_place_of
from swarmpy.plan.volumes.saved import return_command
from swarmpy.state.cluster_state import ClusterState


class RollbackBody(msgspec.Struct, frozen=True, rename="pascal"):
    """A request for a rollback."""

    to: int | None = None
    current: int | None = None
    """The number that the latest release must still have."""
    run_jobs: bool = False
    message: Annotated[str, msgspec.Meta(max_length=MAX_MESSAGE_LENGTH)] = ""


class ReleasesApi:
    """Handlers for a stack's releases."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        own = Target.STACK_OR_PREVIEW
        return [
            Route("GET", "/swarmpy/v1/stacks/{name}/releases", self.list_releases, READ, own),
            Route("GET", "/swarmpy/v1/stacks/{name}/releases/{number}", self.inspect, READ, own),
            Route("GET", "/swarmpy/v1/stacks/{name}/releases/{number}/logs", self.logs, LOGS, own),
            Route("GET", "/swarmpy/v1/stacks/{name}/diff", self.diff, READ, own),
            Route(
                "POST",
                "/swarmpy/v1/stacks/{name}/rollback",
                self.roll_back,
                DEPLOY,
                Target.STACK,
                audit="stack rollback started",
            ),
        ]

    async def list_releases(self, request: web.Request) -> web.Response:
        """List the releases, oldest first. A running one comes with the progress of its services."""
        state = await self._context.control().read_state()
        stack = request.match_info["name"]
        releases = history.releases_of(state, stack)
        now = max(state.at, self._context.clock.now())
        listed = [summary(state, item) for item in releases]
        if releases and releases[-1].state == "running":
            verdicts = release_outcome.judge_services(now, state, releases[-1])
            listed[-1]["progress"] = {
                name: progress.describe(state, name, verdict) for name, verdict in verdicts.items()
            }
            if releases[-1].data and releases[-1].awaits_data:
                listed[-1]["progress"] = {"data": progress.describe_data(releases[-1].data)}
            running = [
                state.service_named(name) for name, one in verdicts.items() if one.state != "succeeded"
            ]
            listed[-1]["checks_routes"] = releases[-1].route_check is not None
            listed[-1]["awaits_promotion"] = bool(running) and all(
                service and awaits_promotion(now, state, service) for service in running
            )
        for release, item in zip(releases[:-1], listed, strict=False):
            if _may_roll_back(stack) and release.state == "succeeded" and release.specs:
                item["command"] = shlex.join(
                    ("swarmpy", "stack", "rollback", "--to", str(release.number), stack)
                )
        for restored in (item for item in releases if item.number == releases[-1].restores):
            listed[-1]["left_out"] = route_verdict.kept_services(state, restored)
            listed[-1]["left_upgraded"] = list(rollback.downgrades(state, restored))
            listed[-1]["left_joined"] = rollback.bypasses(state, restored)
        target = await self._default_target(state, stack) if releases else None
        reply = {"releases": listed, "rollback_target": target.number if target else None, "notice": ""}
        deployment = history.last_deployment(state, stack)
        whole = await self._context.unfiltered_control().read_state()
        recorded = {
            "variables": history.variables_in_use(state, stack),
            "reading": reading.of_stack(whole, stack),
            "keeps": reading.keeps(whole, stack),
            "override": msgspec.to_builtins(stored.of(state, stack).override),
            "warnings": deployment.warnings if deployment else (),
            "last_return": last_return(now, state, stack),
        }
        return render.json_response(reply | recorded)

    async def _default_target(self, state: ClusterState, stack: str) -> Release | None:
        """Return the release that a rollback restores by default, or None.

        For a viewer this reads the unfiltered state, because releases may differ only in redacted values.
        """
        user = restricted_user()
        if user is not None and user.role == "viewer":
            state = await self._context.unfiltered_control().read_state()
        return rollback.default_target(state, latest(state, stack))

    async def inspect(self, request: web.Request) -> web.Response:
        """Return one release with its specs, images and the revisions of its secrets and configs."""
        state = await self._context.control().read_state()
        with plain_errors():
            release = history.numbered(
                state, request.match_info["name"], _number(request.match_info["number"])
            )
        services = [_service(state, spec) for _, spec in sorted(history.specs_of(state, release).items())]
        return render.json_response(summary(state, release) | {"services": services})

    async def logs(self, request: web.Request) -> web.Response:
        """Return the last log lines of the tasks that made a release fail."""
        control = self._context.control()
        state = await control.read_state()
        number = _number(request.match_info["number"])
        with plain_errors():
            release = history.numbered(state, request.match_info["name"], number)
            return render.json_response({"tasks": await read_logs(control.open_stream, state, release.id)})

    async def diff(self, request: web.Request) -> web.Response:
        """Compare the releases ?from= and ?to=. `to` defaults to the latest, `from` to the one before it."""
        state = await self._context.control().read_state()
        stack = request.match_info["name"]
        old = latest(state, stack)
        new = latest(state, stack)
        with plain_errors():
            if "to" in request.query:
                new = history.numbered(state, stack, _number(request.query["to"]))
            if "from" in request.query:
                old = history.numbered(state, stack, _number(request.query["from"]))
            else:
                earlier = [item for item in history.releases_of(state, stack) if item.number < new.number]
                old = next((item for item in reversed(earlier) if item.specs), Release(id="", stack=stack))
        for item in (old, new):
            if not item.specs and any(state.service_named(name) for name in item.changed):
                raise HttpError(409, f"release {item.number} has no specs on record: compare other releases")
        objects = [one for kind in ("network", "service") for one in _compare(state, old, new, kind)]
        return render.json_response({"from": old.number, "to": new.number, "objects": objects})

    async def roll_back(self, request: web.Request) -> web.Response:
        """Roll the stack back to an earlier release, which makes a new release. ?plan=true only shows the
        steps.
        """
        dry_run = body.strict_flag(request, "plan")
        params = body.convert(RollbackBody, await body.read_object(request))
        state = await self._context.unfiltered_control().read_state()
        stack = request.match_info["name"]
        current = latest(state, stack)
        key = self._context.new_id()
        with plain_errors():
            target = rollback.choose_target(state, current, params.to, run_jobs=params.run_jobs)
        applied: list[Step] = []
        number = None
        returned = variables.returned_by(state, target)
        try:
            steps = rollback.plan(
                state.at,
                state,
                target,
                key,
                admit=partial(admit_step, self._context.rules()),
                run_jobs=params.run_jobs,
                user=restricted_user(),
            )
            if dry_run or not (returned or any(step.command for step in steps)):
                skip_default_line()
            else:
                await audit(request, stack=stack, release=target.number)
                release = rollback.release_for(state, target, key, params.message, run_jobs=params.run_jobs)
                follows = current.number if params.current is None else params.current
                number = await shielded(
                    apply_as_release(self._context, state, release, steps, applied, follows)
                )
        except StackError as error:
            return error_response(error, applied)
        undone = (item for item in history.releases_of(state, stack) if item.number > target.number)
        advice = next(filter(None, (undo.advice(state, item) for item in undone)), "")
        fields = {"advice": advice, "variables": returned if dry_run or number else []}
        return steps_response(steps, release=number, target=summary(state, target), **fields)


def latest(state: ClusterState, stack: str) -> Release:
    """Return the stack's current release. Raises HttpError."""
    if (release := history.latest(state, stack)) is not None:
        return release
    raise HttpError(404, f"stack {stack} has no releases: see 'swarmpy stack ls'")


def _may_roll_back(stack: str) -> bool:
    user = restricted_user()
    return user is None or (user.role == "deployer" and stack in user.stacks)


def last_return(now: int, state: ClusterState, stack: str) -> render.Json | None:
    """Render the stack's last restore from a snapshot, for as long as the data that it replaced is kept."""
    release = history.last_return(state, stack)
    if release is None or release.data is None or now > release.created_at + 7 * DAY:
        return None
    key = release.snapshot if _may_roll_back(stack) else ""
    keys = [in_place_of(state, one.name, one.target) for one in release.data.volumes]
    names = [] if coverage.is_whole(state, stack, keys) else sorted({name for name, _ in keys})
    if names and has_changed_other_data(state, stack, release.number, names):
        key = ""  # Offer no undo command: it would run earlier code on other data that has changed since.
    stored = set(keys)
    needs_names = coverage.obstacle(state, coverage.of_stack(state, stack, stored), stored, 0, is_undo=True)
    named = names if needs_names else []

    def point(key: str | None, restores: tuple[VolumeRestore, ...]) -> render.Json | None:
        times = [one.taken_at for one in restores]
        return {"id": key, "taken_at": render.timestamp(max(times))} if key and times else None

    return {
        "release": release.number,
        "returned_to": point(release.data.snapshot, release.data.volumes),
        "replaced": point(release.snapshot, release.data.kept),
        "command": return_command(stack, key, named) if key else "",
        "volumes": names,
    }


def _number(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,18}", text):
        raise HttpError(400, f"invalid release {text!r}: use a number from 'swarmpy stack history'")
    return int(text)


def summary(state: ClusterState, release: Release) -> render.Json:
    """Render a release without its specs."""
    fields = (
        "number",
        "state",
        "reason",
        "site_failure",
        "source",
        "author",
        "message",
        "commit",
        "dirty",
        "atomic",
        "changed",
    )
    return {name: getattr(release, name) for name in fields} | {
        "already_failing": list(earlier_failures.unrelated_services(release)),
        "restores": release.restores or None,
        "changed_variables": [one.label for one in release.earlier_values],
        "volumes": sorted({one.name for one in release.data.volumes}) if release.data else [],
        "has_replaced_data": release.has_replaced_data,
        "snapshot": release.snapshot or None,
        "created_at": render.timestamp(release.created_at),
        "ended_at": render.timestamp(release.ended_at) if release.ended_at else None,
        "images": {name: spec.image for name, spec in sorted(history.specs_of(state, release).items())},
    }


def _revision(state: ClusterState, file: FileReference) -> int | None:
    found = state.table(REGISTRY[file.kind]).get(file.id)
    return found.revision if found else None


def _service(state: ClusterState, kept: ReleaseSpec) -> render.Json:
    text = specs.text_of(kept)
    files = [
        {"kind": file.kind, "name": file.name, "revision": _revision(state, file)}
        for file in service_view(text).task_template.container.files
    ]
    return {"name": kept.name, "image": kept.image, "files": files, "spec": parse_spec(text)}


def _compare(state: ClusterState, old: Release, new: Release, kind: str) -> Iterator[render.Json]:
    before = history.specs_of(state, old, kind)
    after = history.specs_of(state, new, kind)
    view = service_view if kind == "service" else network_view
    for name in sorted(before.keys() | after.keys()):
        item: render.Json = {"kind": kind, "name": name}
        if name not in before or name not in after:
            yield item | {"action": "create" if name in after else "remove", "changes": []}
        elif found := list(differences(view(specs.text_of(before[name])), view(specs.text_of(after[name])))):
            yield item | {"action": "update", "changes": [_with_revisions(state, one) for one in found]}
        elif before[name].id != after[name].id and (user := restricted_user()) and user.role == "viewer":
            hidden = Difference("values that a viewer does not see", "(hidden)", "(hidden)")
            yield item | {"action": "update", "changes": [hidden]}


def _with_revisions(state: ClusterState, change: Difference) -> Difference:
    """Name the revisions of a secret or config instead of their IDs."""

    def show(value: Any) -> Any:
        found = state.secrets.get(value) or state.configs.get(value)
        return f"{found.name}, revision {found.revision}" if found else value

    is_file = change.path.endswith((".SecretID", ".ConfigID"))
    return Difference(change.path, show(change.old), show(change.new)) if is_file else change
