"""Runs a job for each poll that is due, each unfinished build and each preview that must stop or be removed.

Which jobs exist follows from the cluster state, so a new leader continues, and a superseded build stops.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial

from swarmpy.features.git.leader.deployment import Deployment, Site
from swarmpy.features.git.leader.removal import remove_preview, stop_preview
from swarmpy.features.git.plan import admission, deployment, polls, previews, status, tags
from swarmpy.features.git.port import TagLookup
from swarmpy.model.commands import RecordPoll, SettleBuilds, UnfollowStack, UpdateBuild
from swarmpy.model.errors import ClusterError
from swarmpy.model.images import canonical_name
from swarmpy.model.kinds import SERVICE
from swarmpy.model.objects import Follow
from swarmpy.model.specs import SECOND
from swarmpy.plan.lookup.stacks import owned
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

MAX_POLLS = 4
MAX_BUILDS = 2
"""Concurrent builds in the cluster. Previews get one of them, so that one is always left for production."""
MIN_RETRY, MAX_RETRY = 1.0, 60.0
Job = Callable[[], Awaitable[object]]


def _concerns(old: ClusterState, new: ClusterState) -> bool:
    return old.follows is not new.follows or old.builds is not new.builds or old.releases is not new.releases


class Follower:
    """Runs during one term."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._leader = site.leader
        self._polls = asyncio.Semaphore(MAX_POLLS)
        self._began = site.leader.now()
        self._last_polls: dict[str, polls.Poll] = {}
        self._builds = asyncio.Semaphore(MAX_BUILDS)
        self._previews = asyncio.Semaphore(MAX_BUILDS - 1)

    async def run(self) -> None:
        """Start and cancel jobs until cancelled."""
        running: dict[str, asyncio.Task[None]] = {}
        with self._leader.watch(_concerns) as watch:
            async with TaskGroup() as group:
                while True:
                    wanted, wake_at = self._jobs(watch.read())
                    for key in [key for key, task in running.items() if key not in wanted or task.done()]:
                        running.pop(key).cancel()
                    for key in (key for key in wanted if key not in running):
                        running[key] = group.create_task(_persist(key, wanted[key]), name=key)
                        running[key].add_done_callback(lambda _: watch.wake())
                    await watch.wait(None if wake_at is None else (wake_at - self._leader.now()) / SECOND)

    def _jobs(self, state: ClusterState) -> tuple[dict[str, Job], int | None]:
        """Return the jobs by name, and when the next one is due."""
        now = self._leader.now()
        jobs: dict[str, Job] = {}
        later = []
        schedule = polls.schedule(state, self._last_polls, self._began)
        self._last_polls = {stack: poll for stack, poll in self._last_polls.items() if stack in schedule}
        for follow in state.follows:
            if follow.removing:
                jobs[f"removal of {follow.id}"] = partial(remove_preview, self._leader, follow.id)
            elif status.is_stopped(state, follow):
                expires_at = follow.committed_at + previews.LIFETIME
                if expires_at <= now:
                    expire = UnfollowStack(stack=follow.id)
                    jobs[f"expiry of {follow.id}"] = partial(self._leader.submit, expire)
                    continue
                later.append(expires_at)
                if owned(state, SERVICE, follow.id):
                    jobs[f"stop of {follow.id}"] = partial(stop_preview, self._leader, follow.id)
            elif (due := schedule.get(follow.id)) is not None and due <= now:
                jobs[f"poll of {follow.id} since {follow.changed_at}"] = partial(self._poll, follow.id)
            elif due is not None:
                later.append(due)
        for build in (item for item in state.builds if item.state == "building"):
            jobs[f"build {build.id} of {build.stack}"] = partial(self._deploy, build.id, build.stack)
        if admission.settled(now, state):
            jobs["outcome of builds"] = partial(self._leader.submit, SettleBuilds())
        return jobs, min(later, default=None)

    async def _poll(self, stack: str) -> None:
        async with self._polls:
            at = self._leader.now()
            follow = self._leader.state.follows.get(stack)
            if follow is None or follow.repository is None or follow.settings is None:
                return
            listing = await self._site.ports.repositories.list_branches(
                follow.repository, with_tags=follow.settings.follows_tags
            )
            took = self._leader.now() - at
            tag, heads = tags.resolve(follow.settings, listing)
            heads = previews.relevant(self._leader.state, follow, heads)
            last = self._last_polls.get(stack, polls.Poll(follow.polled_at))
            has_tags = not listing.error and polls.needs_tags(at, follow, last)
            answers = await self._look_up_tags(follow) if has_tags else {}
        digests = {name: answer.digest for name, answer in answers.items() if answer.digest}
        errors = [f"{name}: {answer.error}" for name, answer in answers.items() if answer.error]
        command = RecordPoll(
            stack=stack,
            at=at,
            heads=heads,
            tag=tag,
            digests=digests,
            error=listing.error,
            registry_error="; ".join(errors) if has_tags else follow.registry_error,
        )
        if admission.is_news(self._leader.now(), self._leader.state, command):
            await self._leader.submit(command)
        self._last_polls[stack] = last.followed_by(at, listing, has_tags=has_tags, took=took)

    async def _look_up_tags(self, follow: Follow) -> dict[str, TagLookup]:
        """Ask once about each tag whose new digest would be deployed."""
        state = self._leader.state
        if not (names := status.watched_images(state, follow)):
            return {}
        assert follow.settings is not None
        specs = deployment.deployed_specs(state, follow.id).values()
        logins = {
            canonical_name(deployment.image_of(spec)): deployment.auth_for(
                state, follow.settings.logins, spec, follow.id
            )
            for spec in specs
        }
        found = await asyncio.gather(
            *(self._site.ports.registries.look_up(name, logins.get(name, "")) for name in names)
        )
        return dict(zip(names, found, strict=True))

    async def _deploy(self, key: str, stack: str) -> None:
        follow = self._leader.state.follows.get(stack)
        async with AsyncExitStack() as slots:
            if follow and follow.parent:
                await self._queue(key, slots, self._previews, "another preview is being built, one at a time")
            await self._queue(key, slots, self._builds, f"the cluster builds {MAX_BUILDS} commits at a time")
            if (build := self._leader.state.builds.get(key)) is not None and build.state == "building":
                await Deployment(self._site, build).run(slots)

    async def _queue(self, key: str, slots: AsyncExitStack, limit: asyncio.Semaphore, cause: str) -> None:
        """Add a slot of `limit` to `slots`. A build that has to wait for it gets `cause` as its reason."""
        build = self._leader.state.builds.get(key)
        if limit.locked() and build is not None and not build.reason:
            await self._leader.submit(UpdateBuild(id=key, reason=f"it is queued: {cause}"))
        await slots.enter_async_context(limit)


async def _persist(name: str, job: Job) -> None:
    """Repeat a job until it succeeds."""
    delay = MIN_RETRY
    logged = ""
    while True:
        try:
            await job()
        except (ClusterError, TimeoutError) as error:
            reason = str(error)
            if reason != logged:
                logger.info("followed stack waits: job=%r reason=%r", name, reason)
                logged = reason
            await asyncio.sleep(delay)
            delay = min(2 * delay, MAX_RETRY)
        else:
            return
