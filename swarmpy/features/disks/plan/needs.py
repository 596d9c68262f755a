"""The images that nodes must keep, and the pushed images that the managers need no longer."""

from collections.abc import Container, Iterator
from functools import lru_cache

from msgspec.structs import replace

from swarmpy.model.images import canonical_name, id_in_tag, pinned_id, pushed_variants
from swarmpy.model.kinds import SERVICE
from swarmpy.model.lifecycle import TERMINAL
from swarmpy.model.objects import Image
from swarmpy.model.specs import SECOND, ContainerSpec, service_view, template_view
from swarmpy.plan import images
from swarmpy.plan.cluster import disk_settings
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

GRACE = 600 * SECOND
"""How long a pushed image outlasts its last use, unless a manager's disk is filling."""


@lru_cache(maxsize=2000)
def image_key(reference: str) -> str:
    """Return what identifies the image of a reference: its digest or ID in hex, or else its NAME:TAG."""
    return pinned_id(reference) or pinned_id(f"@{reference}") or canonical_name(reference)


def image_keys(container: ContainerSpec) -> set[str]:
    """Return the keys of the images that the container may run, on any platform."""
    return {image_key(container.image), *pushed_variants(container).values()}


def on_nodes(state: ClusterState, stored: Container[str]) -> set[str]:
    """Return the keys of the images that no node may remove. `stored` are the blobs that this manager has.

    A release needs the nodes' copies of a registry's image, since the registry may have dropped it. Pushed
    images can be fetched again, unless the managers have lost them, as after a restore. A standby image
    that came from another node has the name of a pushed one.
    """
    specs = (spec for service in state.services for spec, _ in images.specs_in_use(service))
    templates = {task.template for task in state.tasks.rows.values() if task.status.state not in TERMINAL}
    containers = [
        *(service_view(spec).task_template.container for spec in specs),
        *(template_view(template).container for template in templates),
    ]
    released = (kept.image for kept in state.release_specs.rows.values() if not kept.pushed_image)
    lost = (image.id for image in state.images if any(blob.digest not in stored for blob in image.blobs))
    keys = {key for container in containers if container.image for key in image_keys(container)}
    standby = (id_in_tag(one.name) for node in state.nodes for one in node.description.standby_images)
    return keys.union(map(image_key, filter(None, released)), lost, filter(None, standby))


def expire_pushed(now: int, state: ClusterState) -> list[Change]:
    """Record which service uses each pushed image, and delete those that have dropped out of its history.

    An image that still has a name stays if it was never deployed, or if its service was removed.
    """
    if not disk_settings.threshold(state) or not state.images.rows:
        return []
    marked = {image.id: image for image in _marked(now, state)}
    pressed = any(node.manager_address and node.description.disk for node in state.nodes)
    expired = {
        key
        for key, image in marked.items()
        if image.unused_since and (now >= image.unused_since + GRACE or (pressed and image.used_by))
    }
    deleted = {image.id for image in images.unused(state, expired)} if expired else set()
    return [
        Delete("image", key, "image expired") if key in deleted else Put(image, "image use changed")
        for key, image in marked.items()
        if key in deleted or image != state.images[key]
    ]


def _marked(now: int, state: ClusterState) -> Iterator[Image]:
    users = {key: [use.service for use in uses] for key, uses in images.uses(state).items()}
    for image in state.images:
        users |= {variant.id: users[image.id] for variant in image.variants if image.id in users}
    for image in state.images:
        if names := users.get(image.id):
            yield replace(
                image, used_by=image.used_by if image.used_by in names else names[0], unused_since=0
            )
        else:
            dropped = not image.tags or (image.used_by and state.named(SERVICE, image.used_by))
            yield replace(image, unused_since=(image.unused_since or now) if dropped else 0)
