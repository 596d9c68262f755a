"""Admission of the commands on pushed images."""

from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import NotFound
from swarmpy.model.objects import Image
from swarmpy.plan import images
from swarmpy.plan.admission.image_references import checked_name
from swarmpy.plan.declaration import Admitted, Declaration, Permission
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState

MAX_INPUTS = 50
"""The entries of `Image.built_from` that are kept. A builder's cache can give one image for many inputs."""


def _admit_record(_now: int, state: ClusterState, command: c.RecordImage) -> Admitted:
    result = c.Result(id=command.image.id)
    if command.name:
        return [*_record(state, command.image, checked_name(command.name))], result
    if (known := state.images.get(command.image.id)) is None:
        return [], result
    return [Put(replace(known, layers=command.image.layers), "image recovered")], result


def _admit_untag(_now: int, state: ClusterState, command: c.UntagImage) -> Admitted:
    name = checked_name(command.name)
    if (image := images.find(state, name)) is None:
        raise NotFound(f"no pushed image is named {name}: see 'swarmpy image ls'")
    return [_untag(image, name)], c.Result(id=image.id)


def _admit_prune(_now: int, state: ClusterState, command: c.PruneImages) -> Admitted:
    unused = (image.id for image in images.unused(state, command.ids))
    return [Delete("image", image_id, "image prune") for image_id in unused], c.Result()


def _record(state: ClusterState, image: Image, name: str) -> list[Put]:
    known = state.images.get(image.id)
    previous = images.find(state, name)
    inputs = _merged_inputs(known or image, image)
    is_same = known is not None and (known.layers, known.built_from, known.unused_since) == (
        image.layers,
        inputs,
        0,
    )
    if is_same and known is previous:
        return []
    tags = tuple(sorted({name, *(known.tags if known else ())}))
    pushed = replace(known or image, name=name, tags=tags, layers=image.layers, used_by="", unused_since=0)
    recorded = Put(replace(pushed, built_from=inputs), "image push")
    return [recorded] if previous is None or previous is known else [_untag(previous, name), recorded]


def _merged_inputs(known: Image, image: Image) -> dict[str, str]:
    return dict(list((known.built_from | image.built_from).items())[-MAX_INPUTS:])


def _admit_platforms(_now: int, state: ClusterState, command: c.RecordPlatforms) -> Admitted:
    """Record a push of several platforms under one name.

    Merging happens here, so that concurrent pushes of different platforms all count.
    """
    name = checked_name(command.name)
    image = images.combine(command.images, images.find(state, name) if command.merge else None)
    recorded = {put.item.id: put for put in _record(state, image, name)}
    if image.variants:
        for part in command.images.values():
            known = state.images.get(part.id)
            if known is None:
                recorded[part.id] = Put(replace(part, name=name), "image push")
            elif known.layers != part.layers:  # the Engine has compressed them differently
                tags = tuple(tag for tag in known.tags if tag != name)
                recorded[part.id] = Put(replace(known, tags=tags, layers=part.layers), "image push")
    return list(recorded.values()), c.Result(id=image.id)


def _untag(image: Image, name: str) -> Put:
    return Put(replace(image, tags=tuple(tag for tag in image.tags if tag != name)), "image untag")


COMMANDS = (
    Declaration(c.RecordImage, _admit_record, Permission.OWN_IMAGE_NAME),
    Declaration(c.RecordPlatforms, _admit_platforms, Permission.OWN_IMAGE_NAME),
    Declaration(c.UntagImage, _admit_untag, Permission.OWN_IMAGE_NAME),
    Declaration(c.PruneImages, _admit_prune),
)
