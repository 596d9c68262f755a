"""Provides the images of a commit's `build` sections."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass

from swarmpy.features.git.leader import images as built_images
from swarmpy.features.git.leader.log import BuildLog
from swarmpy.features.git.plan import builds
from swarmpy.features.git.port import Checkout, Registries
from swarmpy.features.images.port import BlobStore
from swarmpy.features.images.streams import replicate
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.images import canonical_name
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import BuildLimits, Image, User
from swarmpy.model.specs import SECOND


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

    async def run(self, checkout: Checkout, holds: AsyncExitStack) -> dict[str, Image]:
        """Return the images by name. The managers keep their blobs for as long as `holds` stays open."""
        leader = self.leader
        stack = self.user.stacks[0]
        limits = self.limits
        store = self.store
        sections = checkout.project.sections
        holds.enter_context(store.hold())
        node = builds.choose_node(leader.state, stack, sections)
        built: dict[str, Image] = {}
        try:
            async with asyncio.timeout(limits.timeout / SECOND):
                for index in builds.order(leader.state, self.user, sections, node):
                    section = sections[index]
                    self.log.say(f"Building {section.names[0]} on node {node.hostname}")
                    recipe = builds.recipe(leader.state, stack, section, node, built, self.logins, limits)
                    context = checkout.context(index)
                    image = await built_images.build(leader, store, node, recipe, context, self.log.write)
                    built |= dict.fromkeys(map(canonical_name, section.names), image)
        except TimeoutError:
            message = f"the build took more than {limits.timeout // SECOND} s: raise --build-timeout"
            raise FailedPrecondition(message) from None
        managers = (one for one in leader.state.nodes if one.role is Role.MANAGER)
        others = [one for one in managers if one.id != self.node_id]
        for image in {image.id: image for image in built.values()}.values():
            await replicate(leader.open_stream, others, store, image, holds)
        return built
