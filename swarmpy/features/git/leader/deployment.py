"""Takes a build from its commit to the start of its release. A new leader repeats an unfinished one."""

import asyncio
import logging
from collections import Counter
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from typing import Literal

import msgspec

from swarmpy.features.git.leader.building import ImageBuilds
from swarmpy.features.git.leader.log import BuildLog
from swarmpy.features.git.leader.memory import BuildMemory
from swarmpy.features.git.leader.pinning import Pinning
from swarmpy.features.git.plan import (
    deployment,
    kept_images,
    preview_grants,
    preview_hosts,
    previews,
    status,
    waits,
)
from swarmpy.features.git.plan.deployment import Request, image_of
from swarmpy.features.git.port import Checkout, GitPorts, LoadOptions, Project
from swarmpy.features.git.streams import CommitPlanner
from swarmpy.features.images.port import BlobStore
from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.features.stacks.plan import temporary
from swarmpy.features.stacks.plan.label_routes import choice
from swarmpy.features.stacks.plan.releases import steps as stored
from swarmpy.features.stacks.plan.settings.stored import differ
from swarmpy.features.stacks.streams import (
    create_directory,
    with_hidden_files,
    with_layer_databases,
    with_route_check,
    with_snapshot,
)
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.audit import Caller
from swarmpy.model.commands import RecordImage, ReviseFile, UpdateBuild
from swarmpy.model.errors import ClusterError, FailedPrecondition, InvalidArgument, Unavailable
from swarmpy.model.ids import random_id
from swarmpy.model.images import canonical_name, repository_of
from swarmpy.model.objects import Build, Image, Release, User
from swarmpy.model.specs import SECOND
from swarmpy.plan.access.masking import Mask
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.declaration import AdmitStep
from swarmpy.plan.releases import history
from swarmpy.streams.kept_data import copy_ahead

logger = logging.getLogger(__name__)

LOG_INTERVAL = 3.0
"""Seconds between writes of a build's log to the cluster state."""
WAIT_INTERVAL = 1.0
"""Seconds between checks of the release before this one."""
MAX_RECORDED = 1000
"""The most variable names that a release records. If there are more, it records none."""


@dataclass(frozen=True, slots=True)
class Site:
    """What deployments need from the leader's node. `store` is None if that node keeps no images."""

    leader: LeaderContext
    node_id: str
    admit: AdmitStep
    ports: GitPorts
    store: BlobStore | None
    promised_memory: Counter[str] = field(default_factory=Counter)


class Deployment:
    """One attempt to carry out a build."""

    def __init__(self, site: Site, build: Build) -> None:
        self._site = site
        self._leader = site.leader
        self._build = build
        self._follow = site.leader.state.follows[build.stack]
        origin = status.origin_of(site.leader.state, self._follow)
        assert origin.repository is not None
        assert origin.settings is not None
        self._repository = origin.repository
        self._settings = settings = origin.settings
        is_preview = bool(self._follow.parent)
        self._logins = {} if is_preview else settings.logins
        self._mask = Mask.of(site.leader.state, self._follow, origin.repository, settings)
        self._log = BuildLog(self._mask)
        self._project = Project(author=build.author, subject=build.subject)
        self._digests: dict[str, str] = {}
        self._waits_for = ""
        self._memory = BuildMemory(site.leader, build.stack, site.promised_memory)
        self._planner = CommitPlanner(
            lambda: site.leader.state, site.leader.open_stream, site.admit, build, self._mask
        )

    @property
    def _owner(self) -> Owner:
        return Owner(self._leader.state, self._follow.id)

    async def run(self, slots: AsyncExitStack | None = None) -> None:
        """Deploy the commit, or record why it failed. Raises Unavailable if it should be tried again.

        `slots` is closed once the images are built, so that a wait after that delays no other stack.
        """
        reporter = asyncio.create_task(self._report_progress(), name="build-log")
        try:
            async with AsyncExitStack() as holds:
                if self._build.run:
                    await self._add_temporary(holds)
                else:
                    await self._deploy(holds, slots or AsyncExitStack())
        except Unavailable as error:
            await self._report("", error.message)
            raise
        except ClusterError as error:
            await self._report("failed", error.message)
        except Exception:  # the input is untrusted, and must not restart the leader's other loops
            logger.exception("build failed unexpectedly: stack=%s", self._build.stack)
            await self._report("failed", "internal error in swarmpy: see the leader's daemon log")
        finally:
            reporter.cancel()

    async def _report(
        self,
        outcome: Literal["", "deployed", "failed", "expired"],
        reason: str = "",
        release: Release | None = None,
    ) -> None:
        command = UpdateBuild(
            id=self._build.id,
            author=self._project.author,
            subject=self._project.subject,
            log=self._log.encode(),
            reason=self._log.mask(reason),
            digests=self._digests,
            outcome=outcome,
            release=release,
            has_closed_ports=self._planner.has_closed_ports,
        )
        await self._leader.submit(command)

    async def _report_progress(self) -> None:
        reported = (b"", "")
        while True:
            await asyncio.sleep(LOG_INTERVAL)
            log = self._log.encode()
            reason = self._waits_for or self._memory.waits_for or status.earlier_wait(self._build, log)
            if (log, reason) != reported:
                with suppress(ClusterError):
                    await self._report("", reason)
                    reported = (log, reason)

    async def _deploy(self, holds: AsyncExitStack, slots: AsyncExitStack) -> None:
        self._mask.keep_wording(await self._site.ports.wording(self._mask.secrets))
        user = deployment.deployer(self._leader.state, self._follow)
        self._log.say(f"Fetching commit {self._build.commit} of {self._follow.branch}")
        repositories = self._site.ports.repositories
        options = LoadOptions.of(self._leader.state, self._follow, self._settings, self._build.commit)
        async with repositories.check_out(self._repository, self._build.commit, options) as checkout:
            self._project = checkout.project
            self._mask.reveal(self._project.names)
            if self._is_stale_preview():
                await self._report("expired")
                return
            request = self._request()
            if self._follow.parent:
                await self._grant_preview_hosts(request)
                notes = []
            else:
                notes = self._planner.close_ports(request)
            await self._plan(user, request)  # a stack that would be refused is not built
            for note in notes:
                self._log.say(f"Note: {note}")
            await self._pin_pulled(request)
            copying = asyncio.create_task(
                copy_ahead(self._leader.open_stream, self._leader.state, self._follow.id)
            )
            holds.callback(copying.cancel)
            built = await self._build_images(user, checkout, holds) if self._project.sections else {}
        for spec in request.services:
            if deployment.is_built(spec, built):
                deployment.pin_built(spec, built[canonical_name(image_of(spec))])
        await slots.aclose()
        await self._wait_for_release()
        await self._record_images(user, built)
        steps = await self._plan(user, request)
        steps = await with_hidden_files(self._site.store, self._leader.state, steps)
        if not self._follow.parent:  # a preview's data is disposable
            steps = await with_layer_databases(self._leader.open_stream, self._leader.state, steps)
        steps = await with_snapshot(self._leader, self._leader.state, steps)
        self._check_variables()
        await self._release(user, request, steps)

    async def _add_temporary(self, holds: AsyncExitStack) -> None:
        """Add the build's service to the stack for `swarmpy run`, with its missing dependencies."""
        self._mask.keep_wording(await self._site.ports.wording(self._mask.secrets))
        state = self._leader.state
        user = deployment.deployer(state, self._follow)
        name = f"{self._follow.id}_{self._build.run}"
        self._log.say(f"Adding service {name} from commit {self._build.commit[:7]}, for this run")
        options = LoadOptions.of(state, self._follow, self._settings, self._build.commit)
        options = msgspec.structs.replace(options, run=self._build.run, no_deps=self._build.no_deps)
        repositories = self._site.ports.repositories
        async with repositories.check_out(self._repository, self._build.commit, options) as checkout:
            self._project = checkout.project
            self._mask.reveal((name, *self._project.names))
            request = self._request()
            await self._plan(user, request)
            absent = {other for other in request.needed if not temporary.is_deployed(state, other)}
            added = [spec for spec in request.services if spec["Name"] in (name, *absent)]
            unknown = [spec for spec in added if not temporary.with_same_image(state, self._follow.id, spec)]
            await self._pin_pulled(msgspec.structs.replace(request, services=unknown))
            built = await self._build_images(user, checkout, holds) if self._project.sections else {}
        for spec in added:
            if deployment.is_built(spec, built):
                deployment.pin_built(spec, built[canonical_name(image_of(spec))])
        await self._record_images(user, built)
        for step in await self._plan(user, request):
            await self._prepare(user, step, ())
        for other in sorted(absent):
            self._log.say(f"Deployed its dependency {other}, which stays until the next commit")
        await self._report("deployed")

    async def _record_images(self, user: User, built: dict[str, Image]) -> None:
        for name, image in built.items():
            if self._owner.may_push(repository_of(name)):
                await self._leader.submit_for(_caller(user), RecordImage(image=image, name=name))

    def _is_stale_preview(self) -> bool:
        """Return whether this is a preview's first build, of a commit older than `previews.LIFETIME`."""
        age = self._leader.clock.now() - self._project.committed_at * SECOND
        is_new = bool(self._follow.parent) and self._build.number == 1
        return is_new and self._project.committed_at > 0 and age > previews.LIFETIME

    def _request(self) -> Request:
        request = self._planner.read(self._leader.now(), self._project)
        for warning in self._planner.warnings:
            self._log.say(f"Warning: {warning}")
        return request

    async def _grant_preview_hosts(self, request: Request) -> None:
        """Grant a preview the hosts of its routes.

        The hosts that it serves now stay granted, because a failed release returns to them.
        """
        state = self._leader.state
        specs = [*request.services, *deployment.deployed_specs(state, self._follow.id).values()]
        if command := preview_grants.for_hosts(state, self._follow, preview_hosts.served(specs)):
            await self._leader.submit(command)

    async def _plan(self, user: User, request: Request) -> list[stacks.Step]:
        return await self._planner.plan(user, request, random_id(self._leader.entropy.token))

    async def _build_images(self, user: User, checkout: Checkout, holds: AsyncExitStack) -> dict[str, Image]:
        """Return the images by name. The managers keep their blobs for as long as `holds` stays open."""
        if self._site.store is None:
            raise FailedPrecondition("this manager keeps no images")
        return await ImageBuilds(
            leader=self._leader,
            node_id=self._site.node_id,
            store=self._site.store,
            registries=self._site.ports.registries,
            user=user,
            logins=self._logins,
            limits=self._settings.limits,
            memory=self._memory,
            log=self._log,
        ).run(checkout, holds)

    async def _pin_pulled(self, request: Request) -> None:
        """Look up the digests of the images that the stack does not build.

        This precedes the builds, which would otherwise be repeated for as long as a registry is down.
        """
        names = {canonical_name(name) for section in self._project.sections for name in section.names}
        pulled = [spec for spec in request.services if not deployment.is_built(spec, names)]
        registries = self._site.ports.registries
        kept = kept_images.reasons(self._owner, pulled, request, watched=self._settings.images)
        pinning = Pinning(self._leader.state, self._build, registries, self._logins, self._log.say, kept)
        self._digests = await pinning.pin_all(pulled)
        if not self._settings.images:  # record the kept digests too, so that a later --images watches them
            for image in (image_of(spec) for spec in pulled if spec["Name"] in kept):
                self._digests.setdefault(canonical_name(image), image.partition("@")[2])

    async def _wait_for_release(self) -> None:
        leader = self._leader
        stack = self._follow.id
        while cause := waits.for_release(leader.now(), leader.state, stack):
            self._waits_for = cause
            await asyncio.sleep(WAIT_INTERVAL)
        self._waits_for = ""
        last = history.latest(leader.state, stack)
        if last is not None and last.state == "running":
            self._log.say(f"Replacing release {last.number}, which has not ended")

    async def _release(self, user: User, request: Request, steps: list[stacks.Step]) -> None:
        """Store the secrets and configs, which change nothing that runs, and start the release."""
        for line in deployment.report(self._follow.id, request, steps):
            self._log.say(line)
        first = [
            step for step in steps if step.kind not in ("service", "network") and step.action != "remove"
        ]
        rest = [step for step in steps if step.command is not None and step not in first]
        encoded = stored.encode(stored.from_plan(rest))
        if len(encoded) > stored.MAX_BYTES:
            raise InvalidArgument(
                f"its changes exceed the {stored.MAX_BYTES >> 10} KiB that a release holds: split the stack"
            )
        removed = tuple(step.id for step in rest if (step.kind, step.action) == ("service", "remove"))
        for command in choice.commands(self._leader.state, self._follow.id, self._planner.labels.choice):
            await self._leader.submit_for(_caller(user), command)
        for step in first:
            await self._prepare(user, step, removed)
        last = history.latest(self._leader.state, self._follow.id)
        is_proven = last is not None and last.state == "succeeded"
        if (
            is_proven
            and not rest
            and not differ(self._leader.state, self._planner.stack_settings)
            and (self._build.for_images or (last and last.commit == self._build.commit))
        ):
            await self._report("deployed")
            return
        release = Release(
            id=random_id(self._leader.entropy.token),
            stack=self._follow.id,
            source="deploy",
            author=f"{self._project.author} (git)",
            message=deployment.release_message(self._build, self._project.subject),
            commit=self._build.commit,
            atomic=self._planner.takeover is None,
            takeover=self._planner.takeover,
            steps=encoded,
            variables=request.variables if len(request.variables) <= MAX_RECORDED else None,
            settings=self._planner.stack_settings,
        )
        release = await with_route_check(
            self._leader.open_stream, self._leader.now(), self._leader.state, release
        )
        await self._report("deployed", release=release)

    def _check_variables(self) -> None:
        """Raise Unavailable if the stored variables have changed since this build loaded them.

        A rollback, for example, can change them.
        """
        follow = self._leader.state.follows.get(self._follow.id)
        present = follow.settings if follow else None
        if present and (present.variables, present.env) != (self._settings.variables, self._settings.env):
            raise Unavailable("the stored variables have changed meanwhile, so it starts over")

    async def _prepare(self, user: User, step: stacks.Step, removed: tuple[str, ...]) -> None:
        command = step.command
        if isinstance(command, ReviseFile):
            command = msgspec.structs.replace(command, skip=command.skip + removed)
        if command is not None:
            await self._leader.submit_for(_caller(user), command)
        elif step.kind == "directory":
            await create_directory(self._leader.open_stream, self._leader.state, step.id, step.name)


def _caller(user: User) -> Caller:
    return Caller(user=user.name, user_id=user.id)
