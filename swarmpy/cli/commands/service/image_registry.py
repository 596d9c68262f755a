"""Image reference normalization and digest pinning.

In Docker, the client pins digests, not the server. The image is looked up through the daemon before a service
is created, and its digest and platforms are stored in the spec.
"""

from __future__ import annotations

import re
from typing import Any

from swarmpy.cli.commands.service.spec import Spec, ensure_section, set_field
from swarmpy.cli.format.human import has_tag
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.model.syntax.grammar import short_image

_IMAGE_REFERENCE = re.compile(
    r"(?:(?:[a-zA-Z0-9.-]+|\[[0-9a-fA-F:]+\])(?::[0-9]+)?/)?"
    r"[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*(?:/[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*)*"
    r"(?::[\w][\w.-]{0,127})?(?:@sha256:[0-9a-f]{64})?\Z"
)
UNRESOLVED_WARNING = (
    "image {image} could not be accessed on a registry to record\n"
    "its digest. Each node will access {image} independently,\n"
    "possibly leading to different nodes running different\n"
    "versions of the image.\n"
)


def with_default_tag(image: str) -> str:
    """Return the familiar image name, adding `:latest` if it has neither tag nor digest."""
    name = short_image(image)
    return name if "@" in name or has_tag(name) else f"{name}:latest"


def resolve_image(client: Client, spec: Spec, auth: str, *, query_registry: bool, previous: str = "") -> None:
    """Add the default tag and, with `query_registry`, pin the digest and platforms.

    The platforms of a different `previous` image are dropped. A failed registry lookup is only a warning.
    """
    container = ensure_section(spec, "TaskTemplate.ContainerSpec")
    image = str(container.get("Image", ""))
    if not _IMAGE_REFERENCE.match(image):
        return  # the daemon reports the invalid reference
    image = container["Image"] = with_default_tag(image)
    if previous and image != with_default_tag(previous):
        _set_platforms(spec, None)
    if not query_registry:
        return
    if (resolved := lookup_digest(client, image, auth)) is None:
        warn(UNRESOLVED_WARNING.format(image=image))
        return
    container["Image"], platforms = resolved
    _set_platforms(spec, platforms)


def _set_platforms(spec: Spec, platforms: list[dict[str, str]] | None) -> None:
    if platforms or spec["TaskTemplate"].get("Placement"):
        set_field(spec, "TaskTemplate.Placement.Platforms", platforms)


def is_pinned_from(pinned: str, image: str) -> bool:
    """Return whether `pinned` is `image`, with or without a digest added."""
    return with_default_tag(image) in (with_default_tag(pinned), with_default_tag(pinned.partition("@")[0]))


def is_reference(image: str) -> bool:
    """Return whether `image` is a valid image reference."""
    return _IMAGE_REFERENCE.match(image) is not None


def lookup_digest(client: Client, image: str, auth: str) -> tuple[str, list[dict[str, str]] | None] | None:
    """Return the pinned image and its platforms (None if it lists none), or None if the lookup fails."""
    headers = {"X-Registry-Auth": auth} if auth else None
    try:
        info = client.call("GET", f"/distribution/{image}/json", headers=headers) or {}
    except CommandError:
        return None
    digest = (info.get("Descriptor") or {}).get("digest", "")
    platforms = [normalize_platform(item) for item in info.get("Platforms") or []]
    pinned = f"{image}@{digest}" if digest and "@" not in image else image
    return pinned, [platform for platform in platforms if platform] if platforms else None


def normalize_platform(info: dict[str, Any]) -> dict[str, str]:
    """Normalize a platform for placement. Drops the arm architecture (too many variants) and unknown
    platforms.
    """
    architecture = info.get("architecture", "")
    system = info.get("os", "")
    if "unknown" in (architecture, system):
        return {}
    if architecture.lower() == "arm":
        architecture = ""
    return {key: value for key, value in (("Architecture", architecture), ("OS", system)) if value}
