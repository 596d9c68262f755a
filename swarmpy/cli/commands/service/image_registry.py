"""Image reference normalization and digest pinning.

In Docker, the client pins digests, not the server. The image is looked up through the daemon before a service
is created, and its digest and platforms are stored in the spec.
"""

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
_PUSHED_MEDIA_TYPE = "application/vnd.oci.image.config.v1+json"
SECOND_LOOKUP_TIMEOUT = 5.0
"""Seconds to wait for a registry about a pushed name. Clusters that push images often cannot reach one."""
Pin = tuple[str, list[dict[str, str]] | None]
"""A reference with its digest, and its platforms if it lists any."""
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


def resolve_image(
    client: Client, spec: Spec, auth: str, *, query_registry: bool, previous: str = "", service_id: str = ""
) -> None:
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
    if (resolved := lookup_digest(client, image, auth, service_id)) is None:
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


def lookup_digest(client: Client, image: str, auth: str, service_id: str = "") -> Pin | None:
    """Return what the name means in the cluster, or None if the lookup fails. Without `auth`, the daemon uses
    the credentials of the service `service_id`. Warns if a pushed image hides one in a registry.
    """
    if (info := _describe(client, image, auth, {"service": service_id} if service_id else {})) is None:
        return None
    if _is_pushed(info) and "@" not in image and lookup_in_registry(client.host, image, auth, service_id):
        warn(
            f"Warning: {image} is the image that was pushed to the cluster, and the one in its registry may "
            f"differ: to use that, run 'swarmpy image untag {image}' and repeat this command"
        )
    return _pin(image, info)


def may_be_in_registry(image: str) -> bool:
    """Return whether a user could push the name to a registry. Docker Hub reserves those without a slash."""
    return "/" in short_image(image)


def lookup_in_registry(host: str, image: str, auth: str, service_id: str) -> Pin | None:
    """Return what a pushed image's name means in its registry, or None if that has no answer in time."""
    if not may_be_in_registry(image):
        return None
    query = {"registry": "1", "service": service_id}
    info = _describe(Client(host, timeout=SECOND_LOOKUP_TIMEOUT), image, auth, query)
    return None if info is None else _pin(image, info)


def _describe(client: Client, image: str, auth: str, query: dict[str, str]) -> dict[str, Any] | None:
    headers = {"X-Registry-Auth": auth} if auth else None
    try:
        return client.call("GET", f"/distribution/{image}/json", query=query or None, headers=headers) or {}
    except CommandError:
        return None


def _is_pushed(info: dict[str, Any]) -> bool:
    return (info.get("Descriptor") or {}).get("mediaType") == _PUSHED_MEDIA_TYPE


def _pin(image: str, info: dict[str, Any]) -> Pin:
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
