"""Decisions about pushed images: name lookup, who needs an image, and which of its layers a node lacks."""

import hashlib
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from swarmpy.model import platforms
from swarmpy.model.images import (
    canonical_name,
    engine_tag,
    format_variants,
    parse_config,
    pinned_id,
    pushed_id,
    pushed_variants,
    registry_of,
    repository_of,
)
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import ADOPTED_LABEL, Image, Node, Service, Task, Variant
from swarmpy.model.specs import service_view
from swarmpy.plan.orchestrator.moves import with_working_spec
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.volumes.mounts import tasks_using
from swarmpy.state.cluster_state import ClusterState

_IMAGE_ID = re.compile(r"(?:sha256:)?([0-9a-f]{12,64})(?::latest)?(?:@sha256:\1[0-9a-f]*)?")
"""An ID as `image ls` prints it. Clients take it for a name, so they add a tag and pin it."""


@dataclass(frozen=True, slots=True, order=True)
class Use:
    """Why an image is needed.

    `reason` is "spec" for a service's spec, "rollback" for its previous spec, "task" for a task that has not
    ended, or "release" for a release in its stack's history.
    """

    service: str
    reason: str


def find(state: ClusterState, reference: str) -> Image | None:
    """Return the pushed image with the reference's digest or, if it has none, with its name."""
    if "@" in reference:
        return state.images.get(pinned_id(reference))
    name = canonical_name(reference)
    return next((image for image in state.images.rows.values() if name in image.tags), None)


def find_by_id(state: ClusterState, reference: str) -> Image | None:
    """Return the only pushed image whose ID begins with `reference`, unless an image has that as a name."""
    match = _IMAGE_ID.fullmatch(reference)
    if match is None or find(state, canonical_name(reference)) is not None:
        return None
    found = [image for image in state.images if image.id.startswith(match[1])]
    return found[0] if len(found) == 1 else None


def stored_auth(
    state: ClusterState, service_id: str, reference: str, *, same_repository: bool = False
) -> str:
    """Return the service's credentials if they are for the registry or repository of `reference`, or ""."""
    if (service := state.services.get(service_id)) is None:
        return ""
    latest = service.requested
    part = repository_of if same_repository else registry_of
    return latest.auth if part(latest.view.task_template.container.image) == part(reference) else ""


def variants(image: Image) -> tuple[Variant, ...]:
    """Return an image's variants. An image for a single platform is its own only variant."""
    return image.variants or (Variant(platforms.join(image.os, image.architecture), image.id),)


def parts(state: ClusterState, image: Image) -> list[Image]:
    """Return the images that hold an image's blobs."""
    return [part for variant in variants(image) if (part := state.images.get(variant.id))]


def combine(pushed: Mapping[str, Image], previous: Image | None) -> Image:
    """Return the image that consists of `pushed`, by platform, and of the other platforms of `previous`."""
    earlier = variants(previous) if previous else ()
    ids = {variant.platform: variant.id for variant in earlier}
    ids |= {platform: image.id for platform, image in pushed.items()}
    listed = tuple(Variant(*item) for item in sorted(ids.items()))
    first = next(iter(pushed.values()))
    if variants(first) == listed:
        return first
    system, architecture, _ = platforms.split(listed[0].platform)
    image_id = hashlib.sha256(format_variants(listed).encode()).hexdigest()
    return Image(id=image_id, os=system, architecture=architecture, variants=listed)


def push_warnings(state: ClusterState, name: str, image: Image, pushed: Collection[str]) -> Iterator[str]:
    """Warn about what a push of the platforms `pushed` leaves as it is, drops, or cannot run on."""
    now = [variant.platform for variant in variants(image)]
    if image.variants and (kept := [platform for platform in now if platform not in pushed]):
        yield f"{name} keeps its earlier image for {', '.join(kept)}: push that too if it has changed"
    previous = find(state, name)
    before = previous.variants if previous else ()
    if dropped := [variant.platform for variant in before if variant.platform not in now]:
        yield f"{name} no longer has an image for {', '.join(dropped)}"
    others = sorted(
        f"{node.hostname} ({node.description.architecture})"
        for node in state.nodes
        if platforms.best(now, node.description.architecture) is None
    )
    if others:
        built = ", ".join(dict.fromkeys(platforms.split(platform)[1] for platform in now))
        yield f"{name} is built for {built} and cannot run on {', '.join(others)}"


def specs_in_use(service: Service) -> Iterator[tuple[str, str]]:
    """Yield each spec that the service runs or can be made to run, with the reason for a `Use`."""
    yield service.spec, "spec"
    yield service.requested.spec, "spec"
    if service.canary is not None and service.canary.spec:
        yield service.canary.spec, "spec"
    if service.previous_spec:
        yield service.previous_spec, "rollback"


def uses(state: ClusterState) -> dict[str, list[Use]]:
    """Return the uses of each needed image by its ID, with one reason for each service."""
    reasons: dict[tuple[str, str], str] = {}
    for service in state.services:
        for spec, reason in specs_in_use(service):
            reasons.setdefault((pushed_id(service_view(spec).task_template.container), service.name), reason)
    for task in state.tasks.rows.values():
        if task.status.state not in TERMINAL:
            reasons.setdefault((pushed_id(task.view.container), task.service_name), "task")
    for kept in state.release_specs.rows.values():
        reasons.setdefault((kept.pushed_image, kept.name), "release")
    found: dict[str, list[Use]] = {}
    for (image_id, name), reason in sorted(reasons.items()):
        if image_id:
            found.setdefault(image_id, []).append(Use(name, reason))
    return found


def unused(state: ClusterState, candidates: Collection[str] | None = None) -> list[Image]:
    """Return the images that a prune removes, among the IDs `candidates` if given.

    An image that stays keeps its variants.
    """
    needed = uses(state)
    kept = [
        image
        for image in state.images
        if image.id in needed or (candidates is not None and image.id not in candidates)
    ]
    ids = {image.id for image in kept} | {variant.id for image in kept for variant in image.variants}
    return [image for image in state.images if image.id not in ids]


def blob_sizes(images: Iterable[Image]) -> dict[str, int]:
    """Return the size of each of the images' blobs by digest."""
    return {blob.digest: blob.size for image in images for blob in image.blobs}


def may_fetch(state: ClusterState, node_id: str, image_id: str) -> bool:
    """Return whether the node has a task that runs the image and has not ended, or may be about to get one.

    An adopted task does not count, because its spec is only what the node reported.
    """
    if any(one.awaits_image(node_id, engine_tag(image_id)) for one in state.takeovers):
        return True
    failovers = (task for node, task in secondary_tasks(state) if node.id == node_id)
    return any(
        task.status.state not in TERMINAL
        and ADOPTED_LABEL not in task.labels
        and image_id in (pushed_variants(task.view.container).values() or [pushed_id(task.view.container)])
        for task in (*state.tasks_on(node_id), *arriving_tasks(state, node_id), *failovers)
    )


def arriving_tasks(state: ClusterState, node_id: str) -> Iterator[Task]:
    """Yield the tasks that the volume moves in progress will start on the node."""
    for volume in state.moving_volumes():
        if volume.move is not None and volume.move.target == node_id and volume.move.phase != "failed":
            yield from successors(state, volume.name, volume.node_id)


def secondary_tasks(state: ClusterState) -> Iterator[tuple[Node, Task]]:
    """Yield each node with a volume's second copy, with each task that it would get in a failover."""
    for volume in state.replicated_volumes:
        node = state.nodes.get(volume.secondary.node_id) if volume.secondary else None
        if node is not None and volume.phase == "replicated":
            yield from ((node, task) for task in successors(state, volume.name, volume.node_id))


def successors(state: ClusterState, name: str, node_id: str) -> Iterator[Task]:
    """Yield the replacement that each task which serves from the node's volume would get after a move."""
    for task in tasks_using(state, name, node_id):
        service = state.services.get(task.service_id)
        if service is not None and task.desired is task.status.state is TaskState.RUNNING:
            yield successor(state, service, task)


def successor(state: ClusterState, service: Service, task: Task) -> Task:
    """Return the task that would replace this one on another node."""
    new = new_task(state.at, state, service, task.slot_key, origin="volume")
    return with_working_spec(service, new, task)


def has_plain_layers(image: Image, config: bytes) -> bool:
    """Return whether the image's layers are the uncompressed ones that its configuration lists."""
    expected = [(digest, "") for digest in parse_config(config).rootfs.diff_ids]
    return [(layer.digest, layer.compression) for layer in image.layers] == expected


def shared_layers(diff_ids: Sequence[str], present: Iterable[Sequence[str]]) -> int:
    """Return how many leading layers an image has in common with any of the `present` images.

    An Engine identifies a layer by all the layers below it, so only a common prefix can be reused.
    """
    longest = 0
    for other in present:
        differing = (
            index for index, pair in enumerate(zip(diff_ids, other, strict=False)) if pair[0] != pair[1]
        )
        longest = max(longest, next(differing, min(len(diff_ids), len(other))))
    return longest
