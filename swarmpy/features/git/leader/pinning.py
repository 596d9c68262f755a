"""Pins the images that a commit does not build to their digests, so that every node runs the same."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from swarmpy.features.git.plan import deployment
from swarmpy.features.git.plan.deployment import Json, image_of
from swarmpy.features.git.port import Registries
from swarmpy.features.stacks.plan import kept_images
from swarmpy.model.errors import Unavailable
from swarmpy.model.images import canonical_name, repository_of
from swarmpy.model.objects import Build
from swarmpy.plan import images
from swarmpy.plan.admission.validate import check_image
from swarmpy.plan.volumes import last_images
from swarmpy.ports import RateLimitError
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Pinning:
    """Looks up the digests for one attempt at a build. `say` adds a line to the build's log."""

    state: ClusterState
    build: Build
    registries: Registries
    logins: dict[str, str]
    say: Callable[[str], None]
    kept: Mapping[str, str] = field(default_factory=dict)
    """By service, why it keeps the digest that it runs."""
    _reported: set[str] = field(default_factory=set)

    async def pin_all(self, specs: list[Json]) -> dict[str, str]:
        """Pin the specs in place, and return each tag's digest. Raises Unavailable if it must wait."""
        deployed = deployment.deployed_specs(self.state, self.build.stack)
        digests: dict[str, str] = {}
        for spec in specs:
            reference = image_of(spec)
            name = canonical_name(reference)
            if self.build.head and _keep_running_image(spec, deployed.get(spec["Name"])):
                if name in self.build.digests:
                    digests[name] = self.build.digests[name]
                continue
            if (pushed := images.find(self.state, reference)) is not None:
                deployment.pin(spec, pushed.digest, None)
                continue
            check_image(reference)
            if spec["Name"] in self.kept:
                await self._keep(spec, deployed.get(spec["Name"]))
                continue
            known = digests.get(name) or self.build.digests.get(name, "")
            await self._pin(spec, known, deployed.get(spec["Name"]))
            if "@" not in reference:
                digests[name] = _digest_of(spec)
        return digests

    async def _keep(self, spec: Json, old: Json | None) -> None:
        """Pin a spec to the digest that its service last ran. Log a note if the tag has moved since."""
        name = canonical_name(image_of(spec))
        auth = deployment.auth_for(self.state, self.logins, spec, self.build.stack)
        if old is None:
            deployment.pin(spec, last_images.find(self.state, spec["Name"]).partition("@")[2], None)
        deployment.keep_deployed(spec, old)
        newest = (await self.registries.look_up(name, auth)).digest
        if newest and newest != _digest_of(spec):
            note = kept_images.note(self.kept[spec["Name"]], name, f"commit `image: {name}@{newest}`")
            self.say(f"Note: service {spec['Name']} {note}")

    async def _pin(self, spec: Json, known: str, old: Json | None) -> None:
        reference = image_of(spec)
        name = canonical_name(reference)
        wanted = reference if "@" in reference else f"{name}@{known}".removesuffix("@")
        auth = deployment.auth_for(self.state, self.logins, spec, self.build.stack)
        runs = _digest_of(old) if old and canonical_name(image_of(old)) == name else ""
        if runs and runs == _digest_of(spec):
            deployment.keep_deployed(spec, old)
            return
        # A registry counts a GET of a manifest as a pull, but not a HEAD. So the HEAD comes first.
        if runs and "@" not in wanted and (await self.registries.look_up(name, auth)).digest == runs:
            deployment.keep_deployed(spec, old)
            return
        is_limited = False
        try:
            if found := await self.registries.describe(wanted, auth):
                deployment.pin(spec, found[0], deployment.placement_of(found[1]))
                return
        except RateLimitError:
            is_limited = True
        answer = await self.registries.look_up(name, auth)
        if answer.is_down and not _runs_unpinned(old, name):
            raise Unavailable(
                f"the registry of {name} is down: {answer.error}. If the managers cannot reach it, give "
                "the cluster the image with 'swarmpy image push'"
            )
        digest = wanted.partition("@")[2] or answer.digest
        if digest and digest != runs and not _runs_unpinned(old, name):
            if is_limited:
                raise Unavailable(f"the registry of {name} refuses pulls for now: its rate limit is reached")
            deployment.pin(spec, digest, None)
            return
        if not digest and name not in self._reported:
            self._reported.add(name)
            self.say(f"Warning: cannot look up {name} in its registry: {answer.error or 'no manifest'}")
        deployment.keep_deployed(spec, old)


def _digest_of(spec: Json) -> str:
    return image_of(spec).partition("@")[2]


def _keep_running_image(spec: Json, old: Json | None) -> bool:
    """Pin a spec's tag to the digest that its service runs, and return whether there is such a digest.

    This is for a build that changes only variables, and so must not change the image.
    """
    if "@" in image_of(spec):
        return False
    deployment.keep_deployed(spec, old)
    return "@" in image_of(spec)


def _runs_unpinned(old: Json | None, name: str) -> bool:
    """Return whether the deployed service runs an image of this repository without a digest.

    That means that the leader could not look the image up in its registry before either.
    """
    if old is None or "@" in image_of(old):
        return False
    return repository_of(image_of(old)) == repository_of(name)
