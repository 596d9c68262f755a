"""Pushed images."""

from swarmpy.model.codec import StrictStruct
from swarmpy.model.objects.base import Object


class Blob(StrictStruct, frozen=True, gc=False):
    """An image's configuration or one of its layers. `digest` and `size` are those of the stored bytes."""

    digest: str
    size: int
    compression: str = ""


class Variant(StrictStruct, frozen=True, gc=False):
    """The pushed image `id`, as the part of a multi-platform image that is for `platform`."""

    platform: str
    id: str


class Image(Object, frozen=True, kw_only=True, tag="image"):
    """A pushed image, whose blobs the managers store. `id` is the SHA-256 of its configuration, in hex.

    A multi-platform image has no blobs. Its `variants` are other images, and `id` is that list's hash.
    """

    name: str = ""
    """The NAME:TAG of its last push, for messages."""
    tags: tuple[str, ...] = ()
    """The names that refer to it now, sorted. A push of another image takes a name away."""
    os: str = ""
    architecture: str = ""
    config_size: int = 0
    layers: tuple[Blob, ...] = ()
    variants: tuple[Variant, ...] = ()
    pushed_for: dict[str, str] = {}
    """By repository, the stack whose deployer pushed it under that name; see plan/access/boundaries.py."""
    used_by: str = ""
    """The name of a service that uses it, or was the last to."""
    unused_since: int = 0
    """When it was found to be of no more use (cluster time, ns), or 0; see features/disks/plan/needs.py."""
    built_from: dict[str, str] = {}
    """Hashes of the inputs from which a followed stack built it; see features/git/plan/reuse.py."""

    @property
    def digest(self) -> str:
        """The image ID as Docker writes it."""
        return f"sha256:{self.id}"

    @property
    def config(self) -> Blob:
        """The blob that holds the image's configuration."""
        return Blob(self.digest, self.config_size)

    @property
    def blobs(self) -> tuple[Blob, ...]:
        """The configuration and the layers."""
        return () if self.variants else (self.config, *self.layers)
