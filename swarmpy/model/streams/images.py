"""The call that has a node get an image before a task needs it."""

import hashlib

import msgspec

from swarmpy.model.calls import Done, NodeCall
from swarmpy.model.images import pinned_id
from swarmpy.model.specs import template_view


def image_copy_key(service_id: str, template: str) -> str:
    """Return what a node asks for to get the task's image from another node. Tasks with the same key share
    a copy. A name without a digest may mean another image after any change.
    """
    image = template_view(template).container.image
    identity = image if pinned_id(image) else template
    return f"{service_id}/{hashlib.sha256(identity.encode()).hexdigest()}"


class PrepareParams(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of `PREPARE`. `image` is its name in the node's Engine."""

    image: str
    auth: str = ""
    copy_key: str = ""
    standby: bool = False
    """Whether it is for a failover. An image that the node has then suffices, and the node reports on it."""
    check_only: bool = False
    """With `standby`, whether a missing image is only reported."""


PREPARE = NodeCall("image.prepare", PrepareParams, Done, timeout=None)
"""The node gets an image as it would for a task. Until it replies, it sends `{}`."""
