"""Provides the images of a commit's `build` sections: the unchanged ones, and new ones."""

import asyncio
from collections.abc import Mapping
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field

from msgspec.structs import replace

from swarmpy.features.git.leader import images as built_images
from swarmpy.features.git.leader.log import BuildLog
from swarmpy.features.git.leader.memory import BuildMemory
from swarmpy.features.git.plan import builders, builds, reuse
from swarmpy.features.git.plan.memory import Demand
from swarmpy.features.git.port import Checkout, OutOfMemory, Registries
from swarmpy.features.images.port import BlobStore
from swarmpy.features.images.streams import replicate
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.calls import Empty
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.images import canonical_name
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import BuildLimits, Image, Node, User
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.builds import CHECK_BUILDKIT, Base, Recipe
from swarmpy.ports import RateLimitError
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import MAX_ERROR_LENGTH, ask_each


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageBuilds:
    """The builds of one commit. `node_id` is the leader's, and `user` is the stack's deployer."""

    leader: LeaderContext
    node_id: str
    store: BlobStore
    registries: Registries
    user: User
    logins: Mapping[str, str]
    limits: BuildLimits
    memory: BuildMemory
    log: BuildLog
    _digests: dict[str, str] = field(default_factory=dict)
    _answers: dict[str, str] = field(default_factory=dict)
    """By node ID, its problem with BuildKit, or ""."""

    async def run(self, checkout: Checkout, holds: AsyncExitStack) -> dict[str, Image]:
        """Return the images by name. The managers keep their blobs for as long as `holds` stays open."""
        leader = self.leader
        sections = checkout.project.sections
        holds.enter_context(self.store.hold())
        nodes = builders.candidates(leader.state, self.user.stacks[0], [one.platform for one in sections])
        built: dict[str, Image] = {}
        try:
            async with asyncio.timeout(self.limits.timeout / SECOND):
                for job in builds.order(leader.state, self.user, sections, nodes[0]):
                    image = await self._provide(job, nodes, built, checkout)
                    built |= dict.fromkeys(map(canonical_name, job.section.names), image)
        except TimeoutError:
            if self.memory.waits_for:
                raise FailedPrecondition(
                    f"the build was still waiting for memory after {self.limits.timeout // SECOND} s: "
                    "free some, add a worker, or raise --build-timeout"
                ) from None
            raise FailedPrecondition(
                f"the build took more than {self.limits.timeout // SECOND} s: raise --build-timeout, or "
                f"--build-cpus from {self.limits.nano_cpus / 10**9:g}"
            ) from None
        managers = (one for one in leader.state.nodes if one.role is Role.MANAGER)
        others = [one for one in managers if one.id != self.node_id]
        for image in {image.id: image for image in built.values()}.values():
            if reuse.is_stored(image, self.store.digests()):  # otherwise it runs, and is being recovered
                await replicate(leader.open_stream, others, self.store, image, holds)
        return built

    async def _provide(
        self, job: builds.Job, nodes: list[Node], built: Mapping[str, Image], checkout: Checkout
    ) -> Image:
        bases = builds.base_images(self.leader.state, job, nodes[0], built, self.logins)
        inputs = reuse.inputs(job, bases, [await self._digest(base) for base in bases if base.image is None])
        if image := reuse.unchanged(self.leader.state, job, inputs, self.store.digests()):
            self.log.say(f"Keeping {job.section.names[0]}: nothing that it is built from has changed")
            if not inputs.pulled:
                self.log.say("Warning: cannot look up whether its base images have newer versions")
            return image
        image = await self._build(job, nodes, builds.plain_recipe(job, bases, self.limits), checkout)
        return replace(image, built_from={inputs.own: inputs.pulled})

    async def _digest(self, base: Base) -> str:
        """Return the digest that a base has in its registry, or "". Whether it can be pulled shows later."""
        name, _, pinned = base.reference.partition("@")
        if pinned:
            return pinned
        if name not in self._digests:
            self._digests[name] = (await self.registries.look_up(name, base.auth)).digest
            with suppress(RateLimitError):
                if not self._digests[name] and (found := await self.registries.describe(name, base.auth)):
                    self._digests[name] = found[0]  # the Engine may have a proxy or a CA of its own
        return self._digests[name]

    async def _build(self, job: builds.Job, nodes: list[Node], plain: Recipe, checkout: Checkout) -> Image:
        """Build an image. If its node could not spare enough memory, try again when one has more."""
        demand = Demand(self.limits.memory)
        needs_old_cache = reuse.is_only_in_classic_cache(self.leader.state, job)
        while True:
            if needs_old_cache:
                node, recipe = await self._with_old_cache(nodes, demand), plain
            else:
                node, recipe = await self._choose(job, nodes, plain, demand)
            limit = min(demand.limit, self.memory.spare(node.id))
            if limit < demand.least:  # another build has started meanwhile
                continue
            try:
                return await self._run(job, node, recipe, limit, checkout)
            except OutOfMemory:
                if limit == demand.limit:
                    raise
                self.log.say(
                    f"The build needs more than the {limit >> 20:,} MiB that node {node.hostname} can spare"
                )
                demand = Demand(demand.limit, exceeded=limit)
            except FailedPrecondition as error:
                if not needs_old_cache or (await self._choose(job, nodes, plain, demand))[1] == plain:
                    raise
                self.log.say(f"Trying again, as {error}")
            needs_old_cache = False

    async def _with_old_cache(self, nodes: list[Node], demand: Demand) -> Node:
        """Return the node whose classic builder has built the stack so far, unless it is short of memory."""
        usual = builders.classic_node(nodes)
        ranked = await self.memory.wait(nodes, demand)
        return usual if usual in ranked else ranked[0]

    async def _choose(
        self, job: builds.Job, nodes: list[Node], plain: Recipe, demand: Demand
    ) -> tuple[Node, Recipe]:
        """Return the best node with enough memory and BuildKit, or one whose classic builder will do."""
        if need := job.dockerfile.need:
            remaining = builders.worth_asking(nodes, need)
            while remaining:
                ranked = await self.memory.wait(remaining, demand)
                if node := await self._with_buildkit(ranked):
                    return node, builds.for_buildkit(job, plain)
                remaining = [one for one in remaining if one not in ranked]
            raise builders.refusal(nodes, job.section.where, need, self._answers)
        builders.classic_node(nodes)  # raises if none is available
        ranked = await self.memory.wait(nodes, demand)
        if node := await self._with_buildkit(builders.worth_asking(ranked, None)):
            return node, builds.for_buildkit(job, plain)
        if problem := builders.version_problem(ranked[0], None):
            self.log.say(f"Not using BuildKit: node {ranked[0].hostname} {problem}")
        return ranked[0], builds.for_classic(job, plain)

    async def _with_buildkit(self, nodes: list[Node]) -> Node | None:
        for node in nodes:
            if node.id not in self._answers:
                for problem in (await ask_each([node], self._ask)).values():
                    self.log.say(f"Not using BuildKit: {problem}")
            if self._answers.get(node.id) == "":
                return node
        return None

    async def _ask(self, node: Node) -> str:
        status = await call_node(self.leader.open_stream, node, CHECK_BUILDKIT, Empty())
        self._answers[node.id] = status.problem[:MAX_ERROR_LENGTH]
        return f"node {node.hostname} {status.problem}" if status.problem else ""

    async def _run(
        self, job: builds.Job, node: Node, recipe: Recipe, limit: int, checkout: Checkout
    ) -> Image:
        builder = "BuildKit" if recipe.cache else "the classic builder"
        self.log.say(f"Building {job.section.names[0]} on node {node.hostname} with {builder}")
        if limit < self.limits.memory:
            self.log.say(f"Its memory is limited to {limit >> 20:,} MiB: the node cannot spare more")
            recipe = replace(recipe, limits=replace(self.limits, memory=limit))
        context = checkout.context(job.index)
        with self.memory.booked(node.id, limit):
            return await built_images.build(self.leader, self.store, node, recipe, context, self.log.write)
