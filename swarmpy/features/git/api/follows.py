"""`/swarmpy/v1/stacks/{name}/follow`, `/builds` and the webhook. No reply has a key, token or variable."""

import base64
import hashlib
from collections.abc import Callable, Iterator
from typing import Any

import msgspec
from aiohttp import web
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.audit import UNAUDITED, audit, skip_default_line
from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.router import Route, Target
from swarmpy.features.git.api.dry_run import plan_commit
from swarmpy.features.git.api.trial import Trial
from swarmpy.features.git.plan import settings as rules
from swarmpy.features.git.plan import status, tags, variables, webhooks
from swarmpy.features.git.plan.previews import LIFETIME, matching
from swarmpy.features.git.plan.remotes import Listing, parse_url
from swarmpy.features.git.port import GitPorts
from swarmpy.features.stacks.plan import reading
from swarmpy.features.stacks.plan.label_routes import choice
from swarmpy.features.stacks.plan.settings import deployment, stored
from swarmpy.features.takeover.plan.proposal import node_of
from swarmpy.model.commands import AnyCommand, FollowStack, RecordComposeReading, RequestPoll, UnfollowStack
from swarmpy.model.kinds import SERVICE
from swarmpy.model.objects import Build, BuildLimits, Follow, FollowSettings, GitRepository, StackSettings
from swarmpy.plan.access.roles import DEPLOY, LOGS, READ
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.settings.changes import address_to_remove
from swarmpy.state.cluster_state import ClusterState

_NOT_DEPLOYED = {
    "interval",
    "images",
    "previews",
    "preview_domain",
    "preview_limit",
    "preview_grants",
    "preview_variables",
}
"""The settings whose change needs no deployment.

They do not affect how a commit of the followed branch is deployed.
"""


class _Changes(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a `stack follow` request. An omitted field keeps its stored value.

    `settings` holds fields of `FollowSettings`, and `limits` holds fields of `BuildLimits`.
    """

    url: str = ""
    token: str | None = None
    host_key: str = ""
    webhook: bool | None = None
    settings: dict[str, Any] = {}
    limits: dict[str, Any] = {}
    add_routes: tuple[str, ...] = ()
    remove_routes: tuple[str, ...] = ()
    read_as_compose: bool = False
    label_routes: bool | None = None
    take_over: bool = False
    plan: bool = False
    """Whether to plan only.

    This is not a query parameter, because an older daemon would ignore an unknown parameter and deploy. It
    refuses an unknown field in the body.
    """

    @property
    def _setting_names(self) -> set[str]:
        names = set(self.settings)
        if self.add_routes or self.remove_routes or self.label_routes is not None:
            names.add("routes")
        if self.read_as_compose or self.take_over:
            names.add("reading")
        return names

    @property
    def deploys(self) -> bool:
        """Whether the request asks for a deployment, which repeats a failed commit and may end a rollback."""
        return self == _Changes() or bool(self.url or self.limits or self._setting_names - _NOT_DEPLOYED)

    def keeps_source(self, old: Follow) -> bool:
        """Return whether the request sets variables, logins, routes or limits, and keeps the same source.

        The source is the repository's URL, the branch and the Compose files.
        """
        if old.repository is None or old.settings is None:
            return False
        source = {"branch": old.settings.branch, "files": list(old.settings.files)}
        return (
            bool(self.limits or self._setting_names & {"variables", "logins", "routes"})
            and self.url in ("", old.repository.url)
            and all(self.settings.get(key, value) == value for key, value in source.items())
        )


class FollowsApi:
    """Handlers for followed stacks. A user's view of the state has only those of its stacks."""

    def __init__(self, context: ApiContext, ports: Callable[[], GitPorts]) -> None:
        self._context = context
        self._ports = ports

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/follows", self.list_all, READ),
            Route(
                "POST",
                "/swarmpy/v1/stacks/{name}/follow",
                self.follow,
                DEPLOY,
                Target.STACK_OR_PREVIEW,
                audit="stack commit retried",
            ),
            Route("DELETE", "/swarmpy/v1/stacks/{name}/follow", self.unfollow),
            Route("GET", "/swarmpy/v1/stacks/{name}/builds", self.list_builds, READ),
            Route("GET", "/swarmpy/v1/stacks/{name}/builds/{number}", self.inspect_build, LOGS),
            Route("POST", "/swarmpy/v1/hooks/{name}", self.webhook, audit=UNAUDITED),
        ]

    async def list_all(self, _request: web.Request) -> web.Response:
        """Return the followed stacks and their previews, and the stacks that only keep settings, by name."""
        state = await self._context.control().read_state()
        follows = [_follow(state, one) for one in state.follows if one.branch]
        unfollowed = [one.id for one in state.follows if one.settings and not one.branch]
        return render.json_response({"follows": follows, "unfollowed": unfollowed})

    async def follow(self, request: web.Request) -> web.Response:
        """Follow a repository or change the settings, which may deploy the newest commit.

        If the repository cannot be read, only the deploy key is kept, and the status is 424. A request with
        `plan` stores nothing except that key.
        """
        name = request.match_info["name"]
        changes = body.convert(_Changes, await body.read_object(request))
        state = await self._context.control().read_state()
        old = state.follows.get(name) or Follow(id=name)
        last = status.last_build(state, name)
        deploys = changes.deploys or not old.branch
        reply: render.Json = {"last_build": last.number if last else 0, "deploys": deploys}
        holds = changes.keeps_source(old) and status.rollback_holds(state, old)
        if holds:
            reply |= _held_reply(state, old)
        with plain_errors():
            if old.parent or restricted_user():
                await self._retry(old, changes)
                await audit(request, stack=name)
                return render.json_response(reply | {"branch": old.branch})
            repository = self._repository(old.repository, changes)
            settings = self._settings(old.settings or FollowSettings(), changes)
            given = _with_routes(state, name, changes)
            settings, listing = await self._list_refs(old, repository, settings)
            repository = replace(repository, host_key=repository.host_key or listing.host_key)
            accepted = settings if tags.newest_commit(old, settings, listing) else None
            command = FollowStack(stack=name, repository=repository, settings=None, redeploy=deploys)
            if accepted:
                accepted = _with_variables(state, name, accepted, changes)
                commit = reply.get("kept_commit") or tags.newest_commit(old, accepted, listing)
                command = replace(command, settings=accepted)
                if holds:
                    command = replace(command, redeploy=False, repeat_running=reply["deploys"])
                commands = _commands(state, command, changes, given)
                if changes.plan:
                    skip_default_line()
                    build = Build(id="", stack=name, number=0, commit=commit, take_over=changes.take_over)
                    plan = await plan_commit(self._context, self._ports(), state, commands, build)
                    return render.json_response(plan | {"url": repository.url, "branch": settings.branch})
                await self._try_settings(state, old, repository, accepted, commit, given)
                for one in commands:
                    await self._context.submit(one)
            elif repository.private_key:
                await self._context.submit(command)
        reply |= _keys(repository) | {"url": repository.url, "branch": settings.branch}
        if not accepted:
            return _unreadable(reply, settings, listing)
        loosened = deployment.loosened(state, given)
        for warning in (*loosened, *_preview_warnings(state, name, changes, settings, listing.heads)):
            reply.setdefault("warnings", []).append(warning)
        port = state.cluster.api.port if state.cluster and state.cluster.api else 0
        webhook = {"webhook_secret": settings.webhook_secret, "webhook_port": port} if changes.webhook else {}
        return render.json_response(reply | webhook | {"routes": stored.routed(given)})

    async def _list_refs(
        self, old: Follow, repository: GitRepository, settings: FollowSettings
    ) -> tuple[FollowSettings, Listing]:
        """Return the settings with `branch` and `follows_tags` resolved, and the repository's refs.

        Whether a name means a branch or tags is decided when the name is first given, and is kept afterwards.
        """
        is_new = old.settings is None or old.settings.branch != settings.branch
        with_tags = bool(settings.branch) and (is_new or settings.follows_tags)
        listing = await self._ports().repositories.list_branches(
            repository, with_default=not settings.branch, with_tags=with_tags
        )
        if is_new:
            settings = replace(settings, follows_tags=tags.names_tags(settings.branch, listing))
        return replace(settings, branch=settings.branch or listing.default_branch or "main"), listing

    async def _retry(self, follow: Follow, changes: _Changes) -> None:
        """Deploy the newest commit again.

        This is the only request that is allowed for a preview, and the only one that a deployer may make.
        """
        if follow.parent and changes != _Changes():
            raise HttpError(400, f"stack {follow.id} is a preview: change the settings of {follow.parent}")
        if changes != _Changes() or not follow.branch:
            raise HttpError(
                403,
                "only an admin can follow a repository or change the options of 'stack follow': a deployer "
                "can repeat the command without them, and change variables with 'swarmpy stack env set'",
            )
        await self._context.submit(RequestPoll(stack=follow.id, redeploy=True))

    async def _try_settings(
        self,
        state: ClusterState,
        old: Follow,
        repository: GitRepository,
        new: FollowSettings,
        commit: str,
        given: StackSettings,
    ) -> None:
        """Try new variables or routes against the repository, and raise ClusterError if they are refused.

        A stack that has no settings yet is not checked, because it has no working settings to lose.
        """
        if old.settings is None:
            return
        has_variables = (new.variables, new.env) != (old.settings.variables, old.settings.env)
        routed = stored.routed(given)
        routes_other_services = bool({*routed.values()} - {*stored.routed(stored.of(state, old.id)).values()})
        advice = ""
        if has_variables or not routes_other_services:
            advice = "The file replaces all stored variables; 'swarmpy stack env set' changes only some."
        trial = Trial(self._ports(), repository, state, old.settings, new, advice=advice, routed=routed)
        if has_variables or (routes_other_services and owned(state, SERVICE, old.id)):
            await trial.check(old, commit)
        if new.previews and new.preview_variables != old.settings.preview_variables:
            await trial.check_running(old.id, previews=True)
        current = (await self._context.control().read_state()).follows.get(old.id)
        if current is None or current.settings != old.settings:
            raise HttpError(409, f"the settings of stack {old.id} have changed meanwhile: repeat the command")

    def _repository(self, old: GitRepository | None, changes: _Changes) -> GitRepository:
        """Return the repository settings with `changes` applied, and a deploy key if SSH needs one.

        A change of host drops the token and the host key, but keeps the deploy key.
        """
        if not (url := changes.url or (old.url if old else "")):
            raise HttpError(400, "the stack follows no repository yet: give its URL")
        address = parse_url(url)
        new = replace(old or GitRepository(url=url), url=url)
        if old and parse_url(old.url)[:2] != address[:2]:
            new = replace(new, token="", host_key="")
        new = replace(new, token=new.token if changes.token is None else changes.token)
        new = replace(new, host_key=changes.host_key or new.host_key)
        rules.check_repository(new)
        if address.scheme != "ssh" or new.private_key:
            return new
        key = Ed25519PrivateKey.from_private_bytes(self._context.entropy.token(32))
        private = key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH, serialization.NoEncryption()
        )
        public = key.public_key().public_bytes(
            serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH
        )
        return replace(new, private_key=private.decode(), public_key=public.decode())

    def _settings(self, old: FollowSettings, changes: _Changes) -> FollowSettings:
        if changes.settings.keys() & {"env", "preview_env"}:
            raise HttpError(400, "env files are no settings: use POST /swarmpy/v1/stacks/{name}/env")
        if "follows_tags" in changes.settings:
            raise HttpError(400, "follows_tags is derived: use --branch with a tag or a pattern")
        if "routes" in changes.settings:
            raise HttpError(400, "routes are no settings: use add_routes and remove_routes")
        limits = body.convert(BuildLimits, msgspec.to_builtins(old.limits) | changes.limits)
        new = body.convert(FollowSettings, msgspec.to_builtins(old) | changes.settings)
        secret = old.webhook_secret
        if changes.webhook is not None:
            secret = (secret or self._context.entropy.token(24).hex()) if changes.webhook else ""
        for auth in new.logins.values():
            body.validate_auth(auth)
        new = replace(new, limits=limits, webhook_secret=secret)
        rules.check(new)
        return new

    async def unfollow(self, request: web.Request) -> web.Response:
        """Stop following the repository, and stop the stack's previews.

        The previews and the stack's settings are kept until a call with `forget`.
        """
        name = request.match_info["name"]
        state = await self._context.control().read_state()
        previews = [
            item.id for item in state.follows if name == item.parent or (item.parent and name == item.id)
        ]
        forget = body.strict_flag(request, "forget")
        with plain_errors():
            await self._context.submit(
                UnfollowStack(request_id=self._context.request_id(request), stack=name, forget=forget)
            )
        state = await self._context.control().read_state()
        left = state.follows.get(name)
        stopped = {
            item.id: render.timestamp(item.committed_at + LIFETIME)
            for item in status.previews_of(state, name)
            if status.is_stopped(state, item)
        }
        removed = [preview for preview in previews if preview not in stopped]
        return render.json_response(
            {"previews": removed, "stopped": stopped, "keeps_settings": bool(left and left.settings)}
        )

    async def list_builds(self, request: web.Request) -> web.Response:
        """Return the stack's status and its builds, oldest first."""
        state = await self._context.control().read_state()
        follow = _find(state, request)
        builds = [_build(state, item) for item in status.builds_of(state, follow.id)]
        warnings = list(status.omissions(state, follow))
        return render.json_response(_follow(state, follow) | {"builds": builds, "warnings": warnings})

    async def inspect_build(self, request: web.Request) -> web.Response:
        """Return one build with its log."""
        state = await self._context.control().read_state()
        follow = _find(state, request)
        stack = follow.id
        for build in status.builds_of(state, stack):
            if str(build.number) == request.match_info["number"]:
                details = {"log": status.log_of(build), "warnings": list(status.omissions(state, follow))}
                return render.json_response(_build(state, build) | details)
        raise HttpError(404, f"stack {stack} has no such build: see 'swarmpy stack builds {stack}'")

    async def webhook(self, request: web.Request) -> web.Response:
        """Poll early. The TLS listener serves this without a login, so the reply reveals nothing."""
        data = await request.read()
        follow = (await self._context.control().wait_changed(-1)).follows.get(request.match_info["name"])
        secret = follow.settings.webhook_secret if follow and follow.settings and follow.branch else ""
        if not webhooks.is_signed(secret, request.headers, data):
            raise HttpError(
                401, "invalid signature: 'swarmpy stack follow --webhook STACK' prints the secret"
            )
        await self._context.submit(RequestPoll(stack=request.match_info["name"]))
        return web.Response(status=202)


def _commands(
    state: ClusterState, command: FollowStack, changes: _Changes, given: StackSettings
) -> list[AnyCommand]:
    """Return the commands that store an accepted request, in the order in which to submit them."""
    chosen = choice.of_flag(state, changes.label_routes)
    commands: list[AnyCommand] = [*choice.commands(state, command.stack, chosen)]
    if changes.take_over:
        node_of(state, command.stack)  # before the reading of a deployed stack changes
        command = replace(command, take_over=True)
    if changes.read_as_compose or changes.take_over:
        reading.check_gate(state)  # the leader may be of the previous release
        commands.append(RecordComposeReading(stack=command.stack, is_complete=True))
    if changes.add_routes or changes.remove_routes:
        command = replace(command, stack_settings=given)
    return [*commands, command]


def _unreadable(reply: render.Json, settings: FollowSettings, listing: Listing) -> web.Response:
    """Return the error for a repository that has not given a commit."""
    if not listing.error:
        advice = "push it, or choose another with --branch"
        raise HttpError(424, f"{reply['url']} has {tags.describe_missing(settings)}: {advice}")
    message = f"cannot read {reply['url']}: {listing.error}"
    return render.json_response(reply | {"message": message, "denied": listing.denied}, 424)


def _with_variables(
    state: ClusterState, stack: str, settings: FollowSettings, changes: _Changes
) -> FollowSettings:
    for field, previews in (("variables", False), ("preview_variables", True)):
        if field in changes.settings:
            settings = variables.replaced(state, stack, settings, previews=previews)
    return settings


def _with_routes(state: ClusterState, stack: str, changes: _Changes) -> StackSettings:
    """Return the stack's settings with the request's routes added and removed.

    Only stored routes can be removed here. A route from the Compose file is removed by a commit.
    """
    old = stored.of(state, stack)
    for address in map(address_to_remove, changes.remove_routes):
        if address not in old.routes and address not in old.protections:
            listed = ", ".join(old.routes) or "none"
            raise HttpError(400, f"--route-rm: no route for {address} is stored; the stack has: {listed}")
    return deployment.with_flags(state, stack, changes.add_routes, changes.remove_routes)


def _preview_warnings(
    state: ClusterState, stack: str, changes: _Changes, settings: FollowSettings, heads: dict[str, str]
) -> Iterator[str]:
    """Yield warnings about what the new settings will do to the previews.

    The previews are updated only after the reply has been sent, so the warnings are predictions.
    """
    if not any(key.startswith("preview") for key in changes.settings):
        return
    if not settings.previews and any(key.startswith("preview_") for key in changes.settings):
        yield "the options for previews have no effect until you give --previews PATTERN"
    wanted = matching(settings, heads)
    for preview in status.previews_of(state, stack):
        has_moved = preview.host.partition(".")[2] != settings.preview_domain
        if not preview.removing and (has_moved or preview.branch not in wanted):
            yield f"the preview {preview.id} is removed with its volumes"
    if len(wanted) > settings.preview_limit:
        yield f"{len(wanted)} branches match --previews, but --preview-limit is {settings.preview_limit}"


def _held_reply(state: ClusterState, follow: Follow) -> render.Json:
    """Return the reply's fields for a change of settings while a rollback is in effect.

    The commit that runs is deployed again with the new settings. If no commit runs, they are only stored.
    """
    commit = status.running_commit(state, follow)
    deploys = bool(commit)
    effect = f"commit {commit[:7]} keeps running" if deploys else "the change is only stored"
    warning = f"a rollback holds, so {effect}: 'swarmpy stack follow {follow.id}' deploys the newest commit"
    return {"deploys": deploys, "kept_commit": commit, "warnings": [warning]}


def _find(state: ClusterState, request: web.Request) -> Follow:
    name = request.match_info["name"]
    follow = state.follows.get(name)
    if follow is None or not follow.branch:
        raise HttpError(404, f"stack {name[:100]} follows no repository: see 'swarmpy stack ls'")
    return follow


def _keys(repository: GitRepository) -> render.Json:
    if parse_url(repository.url).scheme != "ssh":
        return {}
    kind, _, key = repository.host_key.partition(" ")
    digest = base64.b64encode(hashlib.sha256(base64.b64decode(key)).digest()).decode().rstrip("=")
    return {"public_key": repository.public_key, "host_key": key and f"{kind} SHA256:{digest}"}


def _follow(state: ClusterState, follow: Follow) -> render.Json:
    origin = status.origin_of(state, follow)
    last = status.last_build(state, follow.id)
    return {
        "stack": follow.id,
        "url": origin.repository.url if origin.repository else "",
        "branch": follow.branch,
        "preview_of": follow.parent,
        "host": follow.host,
        "routes": stored.routed(stored.of(state, follow.id)),
        "state": status.outcome(state, follow),
        "summary": status.summary(state, follow),
        "polled_at": render.timestamp(origin.polled_at) if origin.polled_at else None,
        "error": origin.error,
        "overrides": [
            {"service": item.service, "kind": item.kind, "route": item.route, "summary": item.summary}
            for item in deployment.listed(state, follow.id)
            if item.kind in ("maintenance", "max-requests", "deny", "stopped", "suspended")
            and not item.from_file
        ],
        "build": _build(state, last) if last else None,
    }


def _build(state: ClusterState, build: Build) -> render.Json:
    fields = ("number", "commit", "author", "subject", "state", "take_over")
    return {name: getattr(build, name) for name in fields} | {
        "reason": status.reason_of(state, build),
        "release": build.release or None,
        "created_at": render.timestamp(build.created_at),
        "ended_at": render.timestamp(build.ended_at) if build.ended_at else None,
    }
