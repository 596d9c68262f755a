"""Names, references and configurations of pushed images.

A service runs a pushed image as NAME:TAG@ID, where the ID is the digest of the image's configuration. The
label `LABEL` tells that from a registry's digest. Admission sets it, so agents and the scheduler need
nothing but the task template. For a multi-platform image, `PLATFORMS_LABEL` has the ID of each platform.
"""

import hashlib
import re
from collections.abc import Iterable

import msgspec

from swarmpy.model import decoding, platforms
from swarmpy.model.objects import Variant
from swarmpy.model.specs import ContainerSpec
from swarmpy.model.syntax.grammar import short_image

LABEL, PUSHED = "io.swarmpy.image", "pushed"
PLATFORMS_LABEL = f"{LABEL}.platforms"
ENGINE_REPOSITORY = "swarmpy.invalid/pushed"
"""The repository of pushed images in an Engine. No pull can write to it, because the domain is reserved."""
DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
MAX_CONFIG_BYTES = 4 << 20


class RootFs(msgspec.Struct, frozen=True):
    """The digests of an image's uncompressed layers, lowest first."""

    diff_ids: tuple[str, ...] = ()


class ImageConfig(msgspec.Struct, frozen=True):
    """The part of an OCI image configuration that a transfer needs."""

    os: str = ""
    architecture: str = ""
    variant: str = ""
    rootfs: RootFs = RootFs()

    @property
    def platform(self) -> str:
        """The platform in its shortest form."""
        return platforms.join(self.os, self.architecture, self.variant)


def parse_config(data: bytes) -> ImageConfig:
    """Parse an image configuration. Raises ValueError."""
    return decoding.from_json(data, ImageConfig)


def canonical_name(reference: str) -> str:
    """Return the NAME:TAG of a reference, in the short form that Docker displays."""
    name = short_image(reference.partition("@")[0])
    return name if ":" in name.rpartition("/")[2] else f"{name}:latest"


def repository_of(reference: str) -> str:
    """Return an image's name without its tag and digest."""
    return canonical_name(reference).rpartition(":")[0]


def registry_of(reference: str) -> str:
    """Return the host of a reference's registry, or "" for Docker Hub."""
    first, slash, _ = canonical_name(reference).partition("/")
    is_host = first == "localhost" or first != first.lower() or "." in first or ":" in first
    return first if slash and is_host else ""


def pinned_id(reference: str) -> str:
    """Return the hexadecimal SHA-256 digest of a reference, or "" if it has none."""
    digest = reference.partition("@")[2]
    return digest.removeprefix("sha256:") if DIGEST.fullmatch(digest) else ""


def pushed_id(container: ContainerSpec) -> str:
    """Return the ID of the pushed image that the container runs, or "" for any other image."""
    return pinned_id(container.image) if container.labels.get(LABEL) == PUSHED else ""


def format_variants(variants: Iterable[Variant]) -> str:
    """Return the value of `PLATFORMS_LABEL`. Its SHA-256 is the ID of the multi-platform image."""
    return ",".join(sorted(f"{variant.platform}={variant.id}" for variant in variants))


def pushed_variants(container: ContainerSpec) -> dict[str, str]:
    """Return the image IDs by platform if the container runs a pushed multi-platform image."""
    text = container.labels.get(PLATFORMS_LABEL, "")
    if not text or hashlib.sha256(text.encode()).hexdigest() != pushed_id(container):
        return {}
    return dict(entry.rpartition("=")[::2] for entry in text.split(","))


def pushed_id_on(container: ContainerSpec, architecture: str) -> str:
    """Return the ID of the pushed image that a node runs for the container, or "". Raises ValueError."""
    if not (variants := pushed_variants(container)):
        return pushed_id(container)
    if (platform := platforms.best(list(variants), architecture)) is None:
        raise ValueError(
            f"image {canonical_name(container.image)} is built for {', '.join(variants)}, but this node is "
            f"{architecture}: add that platform, or constrain the service with node.platform.arch"
        )
    return variants[platform]


def engine_tag(image_id: str) -> str:
    """Return a pushed image's tag in the Engines, which derive different IDs depending on their store."""
    return f"{ENGINE_REPOSITORY}:{image_id}"


def id_in_tag(tag: str) -> str:
    """Return the image ID in an `engine_tag`, or "" for any other reference."""
    repository, _, image_id = tag.partition(":")
    return pinned_id(f"@sha256:{image_id}") if repository == ENGINE_REPOSITORY else ""
