"""What a commit may build, and from which images. All functions raise ClusterError."""

import hmac
from collections.abc import Mapping
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter

import msgspec
from msgspec.structs import replace

from swarmpy.features.git.plan import builders, classic, dockerfile
from swarmpy.features.stacks.plan.obstacles import Obstacles
from swarmpy.model import platforms
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.ids import derive_id
from swarmpy.model.images import canonical_name, registry_of
from swarmpy.model.objects import BuildLimits, Image, Node, User
from swarmpy.model.specs import ContainerSpec
from swarmpy.model.streams.builds import Base, Recipe
from swarmpy.plan import images
from swarmpy.plan.access import commands, fields, specs
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.admission.validate import check_image
from swarmpy.state.cluster_state import ClusterState


class Section(msgspec.Struct, frozen=True, kw_only=True):
    """A `build` section as the loader reports it. The first of `names` is the service's image."""

    names: tuple[str, ...]
    where: str
    dockerfile: str
    target: str = ""
    platform: str = ""
    arguments: dict[str, str] = {}
    labels: dict[str, str] = {}
    extra_hosts: tuple[str, ...] = ()
    offline: bool = False
    no_cache: bool = False
    shm_size: int = 0
    secrets: dict[str, bytes] = {}
    files: tuple[str, ...] = ()
    """For each stage of the Dockerfile, a digest of the files that it reads from the context."""

    def __repr__(self) -> str:
        return f"Section(names={self.names!r})"


@dataclass(frozen=True, slots=True)
class Job:
    """A `build` section that the deployer `user` may build.

    `index` is its position among the commit's sections.
    """

    index: int
    section: Section
    user: User
    architecture: str
    dockerfile: dockerfile.Dockerfile


def _job(index: int, section: Section, user: User, architecture: str) -> Job:
    try:
        parsed = dockerfile.rewrite(
            section.dockerfile, user.stacks[0], section.arguments, section.target, architecture
        )
    except ValueError as error:
        raise InvalidArgument(f"{section.where}: cannot use the Dockerfile: {error}") from None
    return Job(index, section, user, architecture, parsed)


def _base_needs(owner: Owner, section: Section, base: str) -> list[fields.Need]:
    subject = f"{section.where}: building from {base}"
    return [need._replace(field=subject) for need in fields.needs(owner, ContainerSpec(image=base))]


def find_obstacles(state: ClusterState, user: User, sections: list[Section], obstacles: Obstacles) -> None:
    """Add to `obstacles` every Dockerfile and base image that `order` would refuse.

    `order` itself stops at the first error, so this lets the user see all of them at once.
    """
    if not sections:
        return
    stack = user.stacks[0]
    owner = Owner(state, stack)
    own = {canonical_name(name): index for index, one in enumerate(sections) for name in one.names}
    with obstacles.about("stack", stack):
        node = builders.candidates(state, stack, [one.platform for one in sections])[0]
        for index, section in enumerate(sections):
            with obstacles.about("stack", stack):
                for base in _job(index, section, user, builders.architecture(node)).dockerfile.bases:
                    check_image(base)
                    if own.get(canonical_name(base), index) == index:
                        obstacles.add_needs("stack", stack, _base_needs(owner, section, base))


def order(state: ClusterState, user: User, sections: list[Section], node: Node) -> list[Job]:
    """Check every name and base image, and return the jobs for the node's architecture, base images first."""
    jobs = [_job(index, one, user, builders.architecture(node)) for index, one in enumerate(sections)]
    stack = user.stacks[0]
    owner = Owner(state, stack)
    own = {canonical_name(name): index for index, one in enumerate(sections) for name in one.names}
    graph: dict[int, list[int]] = {}
    for index, section in enumerate(sections):
        graph[index] = []
        for name in section.names:
            check_image(name)
        # Only the first name must be pushable. The other names may be used only within this commit.
        commands.pushing_stack(state, user, section.names[0])
        for base in jobs[index].dockerfile.bases:
            check_image(base)
            if own.get(canonical_name(base), index) != index:
                graph[index].append(own[canonical_name(base)])
            elif needs := _base_needs(owner, section, base):
                raise specs.refusal(stack, needs)
    try:
        return [jobs[index] for index in TopologicalSorter(graph).static_order()]
    except CycleError:
        raise InvalidArgument("the stack's images are built from each other: break the cycle") from None


def base_images(
    state: ClusterState, job: Job, node: Node, built: Mapping[str, Image], logins: Mapping[str, str]
) -> tuple[Base, ...]:
    """Return where the node gets each base image. `built` has the commit's images so far, by name."""
    bases = []
    for name in job.dockerfile.bases:
        image = built.get(canonical_name(name)) or images.find(state, name) or images.find_by_id(state, name)
        if image is None:
            bases.append(Base(reference=name, auth=logins.get(registry_of(name), "")))
            continue
        if image.variants:
            ids = {variant.platform: variant.id for variant in image.variants}
            if (platform := platforms.best(list(ids), node.description.architecture)) is None:
                raise FailedPrecondition(
                    f"{job.section.where}: {name} is not for {job.architecture}: push it"
                )
            image = state.images[ids[platform]]
        bases.append(Base(reference=name, image=image))
    return tuple(bases)


def plain_recipe(job: Job, bases: tuple[Base, ...], limits: BuildLimits) -> Recipe:
    """Return the builder-independent recipe, which `for_classic` and `for_buildkit` then adapt."""
    section = job.section
    native = dockerfile.platform_arguments(job.architecture)
    return Recipe(
        preamble="\n".join(job.dockerfile.preamble),
        bases=bases,
        body="\n".join(job.dockerfile.classic_body),
        arguments={key: value for key, value in native.items() if key in section.dockerfile}
        | section.arguments,
        labels=section.labels,
        extra_hosts=section.extra_hosts,
        offline=section.offline,
        no_cache=section.no_cache,
        shm_size=section.shm_size,
        limits=limits,
    )


def for_classic(job: Job, plain: Recipe) -> Recipe:
    """Return the recipe for the classic builder."""
    return replace(plain, body="\n".join(map(classic.with_directory_target, job.dockerfile.classic_body)))


def for_buildkit(job: Job, plain: Recipe) -> Recipe:
    """Return the recipe for BuildKit, with a build cache that is private to the stack.

    BuildKit's cache keys include neither labels nor secrets. They do include build arguments, and no
    instruction can unset an argument. So each stage begins with an ARG whose name is unique to the stack, and
    whose value changes with the secrets.
    """
    cache = derive_id("build cache", job.user.stacks[0], job.user.id)
    secrets = job.section.secrets
    version = hmac.digest(job.user.id.encode(), msgspec.json.encode(secrets, order="sorted"), "sha256")
    body = []
    for instruction in job.dockerfile.body:
        body.append(instruction)
        if instruction.startswith("FROM "):
            body.append(f"ARG SWARMPY_CACHE_{cache}={version.hex()[:12]}")
    return replace(plain, body="\n".join(body), cache=cache, secrets=secrets)
