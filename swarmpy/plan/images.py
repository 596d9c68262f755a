"""Decisions about pushed images: name lookup, who needs an image, and which of its layers a node lacks."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from swarmpy.model.images import canonical_name, parse_config, pinned_id, pushed_id
from swarmpy.model.lifecycle import TERMINAL
from swarmpy.model.objects import ADOPTED_LABEL, Image
from swarmpy.model.specs import service_view
from swarmpy.state.snapshot import ClusterState

_RUNNABLE = {"x86_64": ("amd64", "386"), "aarch64": ("arm64", "arm"), "i686": ("386",)}
"""The image architectures that a kernel runs, where they are not simply its own name."""


@dataclass(frozen=True, slots=True, order=True)
class Use:
    """Why an image is needed: for a service's "spec", its "rollback", or a "task" that has not ended."""

    service: str
    reason: str


def find(state: ClusterState, reference: str) -> Image | None:
    """Return the pushed image with the reference's digest or, if it has none, with its name."""
    if "@" in reference:
        return state.images.get(pinned_id(reference))
    name = canonical_name(reference)
    return next((image for image in state.images.rows.values() if name in image.tags), None)


def uses(state: ClusterState) -> dict[str, list[Use]]:
    """Return the uses of each needed image by its ID, with one reason for each service."""
    reasons: dict[tuple[str, str], str] = {}
    for service in state.services:
        current = ((service.spec, "spec"), (service.requested.spec, "spec"))
        for spec, reason in (*current, (service.previous_spec or "{}", "rollback")):
            reasons.setdefault((pushed_id(service_view(spec).task_template.container), service.name), reason)
    for task in state.tasks.rows.values():
        if task.status.state not in TERMINAL:
            reasons.setdefault((pushed_id(task.view.container), task.service_name), "task")
    found: dict[str, list[Use]] = {}
    for (image_id, name), reason in sorted(reasons.items()):
        if image_id:
            found.setdefault(image_id, []).append(Use(name, reason))
    return found


def unused(state: ClusterState) -> list[Image]:
    """Return the images that a prune removes."""
    needed = uses(state)
    return [image for image in state.images if image.id not in needed]


def blob_sizes(images: Iterable[Image]) -> dict[str, int]:
    """Return the size of each of the images' blobs by digest."""
    return {blob.digest: blob.size for image in images for blob in image.blobs}


def may_fetch(state: ClusterState, node_id: str, image_id: str) -> bool:
    """Return whether the node has a task that runs the image and has not ended.

    An adopted task does not count, because its spec is only the node's word.
    """
    return any(
        task.status.state not in TERMINAL
        and ADOPTED_LABEL not in task.labels
        and pushed_id(task.view.container) == image_id
        for task in state.tasks_on(node_id)
    )


def has_plain_layers(image: Image, config: bytes) -> bool:
    """Return whether the image's layers are the uncompressed ones that its configuration lists."""
    expected = [(digest, "") for digest in parse_config(config).rootfs.diff_ids]
    return [(layer.digest, layer.compression) for layer in image.layers] == expected


def runs_on(image_architecture: str, node_architecture: str) -> bool:
    """Return whether a node runs an image without emulation. An unknown architecture matches any."""
    if not image_architecture or not node_architecture:
        return True
    own = "arm" if node_architecture.startswith("armv") else node_architecture
    return image_architecture in (own, *_RUNNABLE.get(own, ()))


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
