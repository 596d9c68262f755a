"""The call that has a node get an image before a task needs it."""

from __future__ import annotations

import msgspec

from swarmpy.model.calls import Done, NodeCall


class PrepareParams(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of `PREPARE`. `image` is its name in the node's Engine."""

    image: str
    auth: str = ""
    copy_key: str = ""
    standby: bool = False
    """Whether it is for a failover. An image that the node has then suffices, and the node reports on it."""
    check_only: bool = False
    """With `standby`, whether a missing image is only reported."""


PREPARE = NodeCall("image.prepare", PrepareParams, Done, level=3, timeout=None)
"""The node gets an image as it would for a task. Until it replies, it sends `{}`."""
