"""Provides the images of a commit's `build` sections: the unchanged ones, and new ones."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, field

from swarmpy.features.git.leader import images as built_images
from swarmpy.features.git.leader.log import BuildLog
from swarmpy.features.git.plan import builders, builds, reuse
from swarmpy.features.git.port import Checkout, Registries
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
        return reuse.with_inputs(self.leader.state, image, inputs)

    async def _digest(self, base: Base) -> str:
        """Return the digest that a base has in its registry, or "". Whether it can be pulled shows later."""
        name, _, pinned = base.reference.partition("@")
        if pinned:
            return pinned
        if name not in self._digests:
            self._digests[name] = (await self.registries.look_up(name, base.auth)).digest
            if not self._digests[name] and (found := await self.registries.describe(name, base.auth)):
                self._digests[name] = found[0]  # the Engine may have a proxy or a CA of its own
        return self._digests[name]

    async def _build(self, job: builds.Job, nodes: list[Node], plain: Recipe, checkout: Checkout) -> Image:
        if not reuse.is_only_in_classic_cache(self.leader.state, job):
            return await self._run(job, *await self._choose(job, nodes, plain), checkout)
        try:
            return await self._run(job, builders.classic_node(nodes), plain, checkout)
        except FailedPrecondition as error:
            node, recipe = await self._choose(job, nodes, plain)
            if recipe == plain:
                raise
            self.log.say(f"Trying again, as {error}")
        return await self._run(job, node, recipe, checkout)

    async def _choose(self, job: builds.Job, nodes: list[Node], plain: Recipe) -> tuple[Node, Recipe]:
        """Return the first node that offers BuildKit, or else one whose classic builder will do."""
        need = job.dockerfile.need
        for node in builders.worth_asking(nodes, need):
            if node.id not in self._answers:
                for problem in (await ask_each([node], self._ask)).values():
                    self.log.say(f"Not using BuildKit: {problem}")
            if self._answers.get(node.id) == "":
                return node, builds.for_buildkit(job, plain)
        if need:
            raise builders.refusal(nodes, job.section.where, need, self._answers)
        node = builders.classic_node(nodes)
        if problem := builders.version_problem(node, None):
            self.log.say(f"Not using BuildKit: node {node.hostname} {problem}")
        return node, builds.for_classic(job, plain)

    async def _ask(self, node: Node) -> str:
        status = await call_node(self.leader.open_stream, node, CHECK_BUILDKIT, Empty())
        self._answers[node.id] = status.problem[:MAX_ERROR_LENGTH]
        return f"node {node.hostname} {status.problem}" if status.problem else ""

    async def _run(self, job: builds.Job, node: Node, recipe: Recipe, checkout: Checkout) -> Image:
        builder = "BuildKit" if recipe.cache else "the classic builder"
        self.log.say(f"Building {job.section.names[0]} on node {node.hostname} with {builder}")
        context = checkout.context(job.index)
        return await built_images.build(self.leader, self.store, node, recipe, context, self.log.write)
