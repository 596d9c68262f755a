"""What belongs to a stack.

A stored object belongs to the stack in its label. Volumes, image names and names that are still free have no
label, so they belong to the stack with the longest name that is their prefix, unless another stack uses them.
"""

import re
from collections.abc import Iterator
from fnmatch import fnmatchcase
from functools import cached_property

from swarmpy.model.grants import Grant
from swarmpy.model.images import pushed_id, repository_of
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Image, Network, Service, StoredFile, User
from swarmpy.model.specs import Mount, ServiceSpec, service_view
from swarmpy.plan.lookup.grants import granted_to
from swarmpy.plan.volumes.mounts import NamedVolume, is_plain, requested_volume
from swarmpy.state.cluster_state import ClusterState

_SERVICE_NAME = re.compile(r"\{\{ *\.Service\.Name *\}\}")
_ASSIGNED_FIELD = re.compile(r"\{\{ *\.(?:Service\.ID|Task\.(?:ID|Name|Slot)|Node\.(?:ID|Hostname)) *\}\}")


def fitting_stacks(name: str) -> list[str]:
    """Return the stack names that `name` could belong to as STACK_NAME, shortest first."""
    return [name[:end] for end, character in enumerate(name) if end and character == "_" and name[0] != "/"]


def stack_of(item: Service | Network | StoredFile) -> str:
    """Return the name of the object's stack, or ""."""
    return item.view.labels.get(NAMESPACE_LABEL, "")


def specs_of(service: Service) -> list[ServiceSpec]:
    """Return the specs that the service runs or is about to run."""
    canary = service.active_canary
    texts = (service.spec, service.requested.spec, canary.spec if canary else service.spec)
    return [service_view(text) for text in dict.fromkeys(texts)]


def name_pattern(template: str, service: str) -> str | None:
    """Return a template as a pattern, with * for the values that the cluster assigns. Return None if it has
    any other action, because its author could then make it expand to anything.
    """
    pattern = _ASSIGNED_FIELD.sub("*", _SERVICE_NAME.sub(lambda _: service, template))
    return None if "{{" in pattern else pattern


def _overlap(one: str, other: str) -> bool:
    """Return whether two names or patterns may match the same name."""
    if "*" in one and "*" in other:
        return all(a == b for a, b in zip(one.partition("*")[0], other.partition("*")[0], strict=False))
    return fnmatchcase(one, other) or fnmatchcase(other, one)


def _volumes_of(spec: ServiceSpec) -> Iterator[tuple[str, Mount]]:
    """Yield the volume mounts, each with the pattern of its name.

    An anonymous volume gets the pattern `SERVICE.*`.
    """
    for mount in spec.task_template.container.mounts:
        if mount.type in ("", "volume") and (name := name_pattern(mount.source, spec.name)) != "*":
            yield name or f"{spec.name}.*", mount


class Owner:
    """Answers what belongs to `stack` in one cluster state."""

    def __init__(self, state: ClusterState, stack: str) -> None:
        self.state = state
        self.stack = stack
        self.grants = granted_to(state, stack)
        self._clone = state.clones.get(stack)

    def has_grant(self, needed: Grant) -> bool:
        """Return whether one of the stack's grants allows `needed`."""
        return any(grant.covers(needed) for grant in self.grants)

    @cached_property
    def own_services(self) -> list[Service]:
        """The stack's services."""
        return [item for item in self.state.services.rows.values() if stack_of(item) == self.stack]

    @cached_property
    def other_services(self) -> list[Service]:
        """All other services, including those of no stack."""
        return [item for item in self.state.services.rows.values() if stack_of(item) != self.stack]

    @cached_property
    def _longer_stacks(self) -> set[str]:
        """The other stacks whose names begin with this one's, in lower case."""
        own = self.stack.lower()
        return {name for name in map(str.lower, known_stacks(self.state)) if name.startswith(own)} - {own}

    def owns_name(self, name: str) -> bool:
        """Return whether `name`, which may be a pattern, begins with STACK_ and fits no other stack."""
        return name.startswith(f"{self.stack}_") and not any(
            _overlap(name.lower(), f"{other}_*") for other in self._longer_stacks
        )

    def owns_choices(self, scope: str, name: str) -> bool:
        """Return whether `name` is the stack, or a service that it has or could have."""
        if scope == "stack":
            return name == self.stack
        service = self.state.service_named(name)
        return stack_of(service) == self.stack if service else self.owns_name(name)

    # ---- volumes

    @cached_property
    def _own_volumes(self) -> list[tuple[str, Mount]]:
        return [one for item in self.own_services for spec in specs_of(item) for one in _volumes_of(spec)]

    @cached_property
    def _other_volumes(self) -> list[tuple[str, Mount]]:
        return [one for item in self.other_services for spec in specs_of(item) for one in _volumes_of(spec)]

    def owns_volume(self, name: str) -> bool:
        """Return whether the volumes that `name` matches are the stack's. A volume outlives its stack, so
        the services that wrote to it count too.
        """
        if not self.owns_name(name):
            return self._keeps_volume(name)
        if self.mounts_volume(name):
            return True
        return not any(_overlap(name, other) for other, _ in self._other_volumes) and all(
            self._was_own(user.service, record.name)
            for record in self.state.volumes.rows.values()
            if _overlap(name, record.name)
            for user in (*record.users, *record.left_by)
        )

    def _keeps_volume(self, name: str) -> bool:
        """Return whether the Engine named the volume for the image of one of the stack's services."""
        records = self.state.volumes_named(name)
        services = (one.kept_for and self.state.service_named(one.kept_for.service) for one in records)
        is_own = bool(records) and all(one and stack_of(one) == self.stack for one in services)
        return is_own and not self.only_others_mount(name)

    def mounts_volume(self, name: str) -> bool:
        """Return whether a service of the stack mounts the volume."""
        return any(
            name == own or ("*" not in name and fnmatchcase(name, own)) for own, _ in self._own_volumes
        )

    def only_others_mount(self, name: str) -> bool:
        """Return whether another stack mounts the volume, and this one does not."""
        is_own = any(name == own for own, _ in self._own_volumes)
        return not is_own and any(name == other for other, _ in self._other_volumes)

    def _was_own(self, service: str, volume: str) -> bool:
        """Return whether a service that used the volume, and may be gone, belonged to this stack.

        If the names of the service and the volume both begin with STACK_WORD_, they may belong to a removed
        stack named STACK_WORD, so the service does not count.
        """
        if (found := self.state.service_named(service)) is not None:
            return stack_of(found) == self.stack
        word, separator, _ = service.removeprefix(f"{self.stack}_").partition("_")
        return self.owns_name(service) and not (separator and volume.startswith(f"{self.stack}_{word}_"))

    def definitions(self, name: str) -> list[NamedVolume]:
        """Return the drivers and options that the volume is known to have. An Engine keeps those of the first
        mount, so even a mount without any may get a directory of the node.
        """
        mounts = (*self._own_volumes, *self._other_volumes)
        found = [requested_volume(mount) for other, mount in mounts if _overlap(name, other)]
        records = (item for item in self.state.volumes.rows.values() if not is_plain(item))
        found += (
            NamedVolume(one.name, one.driver, one.options) for one in records if _overlap(name, one.name)
        )
        return [volume for volume in found if not is_plain(volume)]

    # ---- images

    def may_push(self, repository: str) -> bool:
        """Return whether the repository is granted, or is named as `stack deploy --build` names it."""
        if self.has_grant(Grant("push", repository)):
            return True
        prefix = f"{self.stack.lower()}-"
        return (
            repository.startswith(prefix)
            and "/" not in repository
            and not any(repository.startswith(f"{other}-") for other in self._longer_stacks)
            and (repository in self._own_repositories or repository not in self._other_repositories)
        )

    def owns_image(self, image: Image) -> bool:
        """Return whether the stack has pushed or deployed a pushed image, or could push one of its names."""
        return (
            self.stack in image.pushed_for.values()
            or image.id in self._deployed_images
            or self.was_cloned_with(image)
            or any(self.may_push(repository_of(tag)) for tag in image.tags)
        )

    def was_cloned_with(self, image: Image) -> bool:
        """Return whether the stack is a clone that got the image from its source."""
        return self._clone is not None and image.id in self._clone.images

    def is_private(self, repository: str) -> bool:
        """Return whether nodes may hold the repository's images for another stack only."""
        if "/" in repository:  # Docker Hub's other names are its official images, which are public
            return repository in self._pulled_with_credentials
        built = any(repository.startswith(f"{other.lower()}-") for other in known_stacks(self.state))
        pushed = any(repository_of(image.name) == repository for image in self.state.images.rows.values())
        return built and pushed and not self.may_push(repository)

    @cached_property
    def _own_repositories(self) -> set[str]:
        images = self.state.images.rows.values()
        return {name for image in images for name, stack in image.pushed_for.items() if stack == self.stack}

    @cached_property
    def _other_repositories(self) -> set[str]:
        specs = (spec for item in self.other_services for spec in specs_of(item))
        return {repository_of(spec.task_template.container.image) for spec in specs}

    @cached_property
    def _deployed_images(self) -> set[str]:
        specs = [spec for item in self.own_services for spec in specs_of(item)]
        specs += (service_view(item.previous_spec) for item in self.own_services)
        kept = (item for item in self.state.release_specs.rows.values() if item.stack == self.stack)
        return {pushed_id(spec.task_template.container) for spec in specs} | {
            one.pushed_image for one in kept
        }

    @cached_property
    def _pulled_with_credentials(self) -> set[str]:
        """The repositories that other stacks pull with credentials.

        Left out are those that this stack, or the stack that it was cloned from, also pulls with credentials.
        """
        by_stack = [(item.stack, item.image) for item in self.state.release_specs.rows.values() if item.auth]
        for item in self.state.services.rows.values():
            used = (*specs_of(item), service_view(item.previous_spec))
            has_auth = item.auth or item.previous_auth or item.requested.auth
            by_stack += ((stack_of(item), spec.task_template.container.image) for spec in used if has_auth)
        stacks = (self.stack, self._clone.source) if self._clone else (self.stack,)
        found = [(stack in stacks, repository_of(image)) for stack, image in by_stack]
        return {name for own, name in found if not own} - {name for own, name in found if own}


def known_stacks(state: ClusterState) -> set[str]:
    """Return the stacks that have an object, a user or a grant."""
    names = {stack for user in state.users.rows.values() for stack in user.stacks} | set(state.grants.rows)
    for table in (state.services, state.networks, state.secrets, state.configs):
        names.update(map(stack_of, table.rows.values()))
    return names - {""}


def with_previews(state: ClusterState, user: User) -> tuple[str, ...]:
    """Return the user's stacks, followed by their previews."""
    previews = (follow.id for follow in state.follows if follow.parent in user.stacks)
    return tuple(dict.fromkeys((*user.stacks, *previews)))


def owners(state: ClusterState, user: User) -> list[Owner]:
    """Return an `Owner` for each of the user's stacks."""
    return [Owner(state, stack) for stack in user.stacks]
