"""Admission of pushed images, and the pinning of service specs to them."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from swarmpy.features.disks.plan import needs
from swarmpy.model import commands as c
from swarmpy.model import platforms
from swarmpy.model.errors import InvalidArgument, NotFound
from swarmpy.model.images import (
    ENGINE_REPOSITORY,
    LABEL,
    PLATFORMS_LABEL,
    PUSHED,
    canonical_name,
    format_variants,
    pinned_id,
)
from swarmpy.model.objects import Image
from swarmpy.model.syntax.grammar import short_image
from swarmpy.plan import images, levels
from swarmpy.plan.admission.declaration import ROUTINE, Admitted, Declaration, Permission
from swarmpy.plan.admission.validate import check_image
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState


def _admit_record(_now: int, state: ClusterState, command: c.RecordImage) -> Admitted:
    result = c.Result(id=command.image.id)
    if command.name:
        return [*_record(state, command.image, checked_name(command.name))], result
    if (known := state.images.get(command.image.id)) is None:
        return [], result
    return [Put(replace(known, layers=command.image.layers), "image recovered")], result


def _admit_platforms(_now: int, state: ClusterState, command: c.RecordPlatforms) -> Admitted:
    return _record_platforms(state, command, checked_name(command.name))


def _admit_untag(_now: int, state: ClusterState, command: c.UntagImage) -> Admitted:
    name = checked_name(command.name)
    if (image := images.find(state, name)) is None:
        raise NotFound(f"no pushed image is named {name}: see 'swarmpy image ls'")
    return [_untag(image, name)], c.Result(id=image.id)


def _admit_expire(now: int, state: ClusterState, _command: c.ExpireImages) -> Admitted:
    return needs.expire_pushed(now, state), c.Result()


def _admit_prune(_now: int, state: ClusterState, command: c.PruneImages) -> Admitted:
    unused = (image.id for image in images.unused(state, command.ids))
    return [Delete("image", image_id, "image prune") for image_id in unused], c.Result()


def checked_name(reference: str) -> str:
    """Return the NAME:TAG under which an image is pushed. Raises InvalidArgument."""
    advice = "use NAME[:TAG], and 'docker tag' to give an image a name"
    try:
        check_image(reference)
    except InvalidArgument:
        raise InvalidArgument(f"invalid image name {reference!r}: {advice}") from None
    if "@" in reference or reference.startswith(("sha256:", ENGINE_REPOSITORY)):
        raise InvalidArgument(f"{reference} is an ID or a digest: {advice}")
    return canonical_name(reference)


def _record(state: ClusterState, image: Image, name: str) -> list[Put]:
    known = state.images.get(image.id)
    previous = images.find(state, name)
    if known is not None and known is previous and known.layers == image.layers and not known.unused_since:
        return []
    tags = tuple(sorted({name, *(known.tags if known else ())}))
    pushed = replace(known or image, name=name, tags=tags, layers=image.layers, used_by="", unused_since=0)
    recorded = Put(pushed, "image push")
    return [recorded] if previous is None or previous is known else [_untag(previous, name), recorded]


def _record_platforms(state: ClusterState, command: c.RecordPlatforms, name: str) -> Admitted:
    """Merging happens here, so that concurrent pushes of different platforms all count."""
    image = images.combine(command.images, images.find(state, name) if command.merge else None)
    recorded = {put.item.id: put for put in _record(state, image, name)}
    for part in command.images.values() if image.variants else ():
        known = state.images.get(part.id)
        if known is None:
            recorded[part.id] = Put(replace(part, name=name), "image push")
        elif known.layers != part.layers:  # the Engine has compressed them differently
            tags = tuple(tag for tag in known.tags if tag != name)
            recorded[part.id] = Put(replace(known, tags=tags, layers=part.layers), "image push")
    return list(recorded.values()), c.Result(id=image.id)


def _untag(image: Image, name: str) -> Put:
    return Put(replace(image, tags=tuple(tag for tag in image.tags if tag != name)), "image untag")


def pin(state: ClusterState, spec: dict[str, Any], previous: str = "") -> None:
    """Pin a normalised spec to the pushed image that it names, and set or remove the label that says so.

    An image ID is replaced with the image's name. `previous` is the service's image before an update. If that
    stays the same, it is not looked up by name, so scaling a service never changes what it runs. It also
    keeps its spelling, because clients differ in whether they send Docker Hub's prefixes. Raises
    InvalidArgument.
    """
    task = spec["TaskTemplate"]
    container = task.get("ContainerSpec") or {}
    reference = container.get("Image") or ""
    labels = container.get("Labels") or {}
    by_name = "@" not in reference
    if reference != previous and (identified := images.find_by_id(state, reference)):
        same = identified.id == pinned_id(previous)
        reference = container["Image"] = previous if same else f"{identified.name}@{identified.digest}"
    if previous and short_image(reference) == short_image(previous):
        reference = container["Image"] = previous
    image = images.find(state, reference) if "@" in reference or reference != previous else None
    if image is None:
        if labels.get(LABEL) != PUSHED:
            return
        labels.pop(PLATFORMS_LABEL, None)
        if not previous and pinned_id(reference):  # the spec was copied from another service
            raise InvalidArgument(
                f"image {reference} was pruned or pushed to another cluster: push it with 'swarmpy image "
                f"push', or remove the container label {LABEL} if it is in a registry"
            )
        del labels[LABEL]
        if not labels:
            del container["Labels"]
        return
    labels = container["Labels"] = {**labels, LABEL: PUSHED, PLATFORMS_LABEL: format_variants(image.variants)}
    if not image.variants:
        del labels[PLATFORMS_LABEL]
    if "@" not in reference:
        container["Image"] = f"{canonical_name(reference)}@{image.digest}"
    placement = task.get("Placement") or {}
    vague = not all(one.get("Architecture") for one in placement.get("Platforms") or [{}])
    if by_name or (vague and (image.variants or image.architecture == "arm")):
        task["Placement"] = {**placement, "Platforms": _platforms(state, image)}


def _platforms(state: ClusterState, image: Image) -> list[dict[str, str]]:
    """Return the placement that Docker's clients derive, except that they take "arm" for any architecture."""
    listed = []
    for system, architecture, _ in (platforms.split(variant.platform) for variant in images.variants(image)):
        fields = {"Architecture": architecture, "OS": system}
        if architecture == "arm":
            fields["Architecture"] = platforms.ARM32 if images.knows_platforms(state) else ""
        listed.append({key: value for key, value in fields.items() if value})
    return listed


COMMANDS = (
    Declaration(c.RecordImage, _admit_record, Permission.OWN_IMAGE_NAME, feature=levels.IMAGES),
    Declaration(c.RecordPlatforms, _admit_platforms, Permission.OWN_IMAGE_NAME, feature=levels.PLATFORMS),
    Declaration(c.UntagImage, _admit_untag, Permission.OWN_IMAGE_NAME),
    Declaration(c.ExpireImages, _admit_expire, feature=levels.DISKS, audit=ROUTINE),
    Declaration(c.PruneImages, _admit_prune),
)
