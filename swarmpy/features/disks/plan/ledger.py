"""A node's record of the images and build cache that swarmpy put into its Engine, and what it may remove.

The Engine cannot label an image that it has pulled, so the record is the only proof of ownership. Whatever is
not in it belongs to a user. The exception is the tag of pushed images, which only swarmpy writes.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence, Set

import msgspec
from msgspec.structs import replace

from swarmpy.features.disks.plan.needs import image_key
from swarmpy.model.images import ENGINE_REPOSITORY, canonical_name, id_in_tag, pinned_id

MAX_USES = 2000
"""The number of images whose last use is remembered. The others count as the oldest."""


class EngineImage(msgspec.Struct, frozen=True, kw_only=True):
    """An image in the Engine. Only those of the classic builder have a `parent`."""

    id: str
    tags: tuple[str, ...] = ()
    digests: tuple[str, ...] = ()
    """The image's references of the form NAME@DIGEST."""
    size: int = 0
    created_at: int = 0
    """In ns since the epoch, rounded down to a second."""
    parent: str = ""
    in_use: bool = False
    """Whether it has a container that is not in `finished`."""
    finished: tuple[str, ...] = ()
    """The IDs of its containers that belong to this cluster's tasks, have exited and own no volume."""

    @property
    def name(self) -> str:
        """The name to show for the image: a tag, or else a digest, or else its ID."""
        names = [*sorted(self.tags, key=lambda tag: bool(id_in_tag(tag))), *self.digests]
        return names[0] if names else self.id


class CacheRecord(msgspec.Struct, frozen=True, kw_only=True):
    """A record of BuildKit's cache. Times are in ns since the epoch."""

    id: str
    size: int = 0
    in_use: bool = False
    created_at: int = 0
    used_at: int = 0


class OwnImage(msgspec.Struct, frozen=True, kw_only=True):
    """An image that swarmpy pulled or built. `built_at` is the time of the last build that tagged it."""

    tags: tuple[str, ...] = ()
    """The tags that swarmpy gave it."""
    built_at: int = 0


class Ledger(msgspec.Struct, frozen=True, kw_only=True):
    """The record. Times are in ns since the epoch."""

    images: dict[str, OwnImage] = {}
    """By the Engine's ID."""
    used_at: dict[str, int] = {}
    """When a task or a build last used an image, by `image_key`."""
    cache: dict[str, int] = {}
    """For each of BuildKit's records, its `used_at` after swarmpy's last build."""


def with_uses(ledger: Ledger, now: int, keys: Iterable[str]) -> Ledger:
    """Record that these images are in use."""
    used_at = ledger.used_at | dict.fromkeys(keys, now)
    return replace(ledger, used_at=dict(sorted(used_at.items(), key=lambda item: item[1])[-MAX_USES:]))


def with_pull(ledger: Ledger, before: Sequence[EngineImage], reference: str, image_id: str) -> Ledger:
    """Record a pull of `reference` that gave `image_id`, given the Engine's images before it.

    An image that was there already stays its owner's, and so does a tag that the pull has moved.
    """
    own = ledger.images.get(image_id)
    if own is None and any(image.id == image_id for image in before):
        return ledger
    tag = canonical_name(reference)
    own = own or OwnImage()
    is_users = any(tag in image.tags and tag not in _own_tags(ledger, image.id) for image in before)
    tags = own.tags if pinned_id(reference) or is_users else tuple(sorted({*own.tags, tag}))
    return replace(ledger, images=ledger.images | {image_id: replace(own, tags=tags)})


def with_build(ledger: Ledger, now: int, created: Collection[str], tagged: Mapping[str, str]) -> Ledger:
    """Record the IDs of the images that a build has `created`, and the ID that each of its tags has now."""
    owned = dict.fromkeys(created, OwnImage()) | ledger.images
    for tag, image_id in tagged.items():
        if own := owned.get(image_id):
            owned[image_id] = OwnImage(tags=tuple(sorted({*own.tags, canonical_name(tag)})), built_at=now)
    return with_uses(replace(ledger, images=owned), now, map(image_key, {*created, *tagged.values()}))


def with_cache(ledger: Ledger, started_at: int, records: Sequence[CacheRecord], *, alone: bool) -> Ledger:
    """Record the cache that a build has written since `started_at`, or used again.

    BuildKit does not tell which build wrote a record, so nothing is recorded unless the build ran `alone`.
    """
    if not alone or any(record.in_use for record in records):
        return ledger
    cache = {
        record.id: record.used_at if record.used_at >= started_at else ledger.cache.get(record.id, 0)
        for record in records
        if record.created_at >= started_at or record.id in ledger.cache
    }
    return replace(ledger, cache=cache)


def without_missing(ledger: Ledger, known: Ledger, present: Iterable[EngineImage]) -> Ledger:
    """Forget the images of `known` that are not `present`: a user may pull them again.

    `known` is the ledger from before the listing, which may lack what has been recorded since.
    """
    gone = known.images.keys() - {image.id for image in present}
    return replace(ledger, images={key: own for key, own in ledger.images.items() if key not in gone})


def without_image(ledger: Ledger, image_id: str) -> Ledger:
    """Forget an image that has been removed."""
    return replace(ledger, images={key: own for key, own in ledger.images.items() if key != image_id})


def keys_of(image: EngineImage) -> set[str]:
    """Return each `image_key` by which a spec can refer to the image."""
    hexadecimal = image_key(image.id)
    by_prefix = (f"{hexadecimal[:12]}:latest", f"{hexadecimal}:latest", f"sha256:{hexadecimal[:12]}")
    tags = (id_in_tag(tag) or tag for tag in image.tags)
    return {hexadecimal, *by_prefix, *tags, *map(pinned_id, image.digests)}


def removable_images(ledger: Ledger, present: Sequence[EngineImage], needed: Set[str]) -> list[EngineImage]:
    """Return the images that swarmpy may remove, least recently used first, but children before parents.

    The size of each leaves out that of its parent.
    """
    by_id = {image.id: image for image in present}
    children = Counter(image.parent for image in present)
    latest = _latest_builds(ledger, present)
    candidates = {
        image.id: image
        for image in present
        if _is_own(ledger, image)
        and not (image.in_use or image.id in latest)
        and needed.isdisjoint(keys_of(image))
    }

    def last_use(image: EngineImage) -> tuple[int, str]:
        return max(ledger.used_at.get(key, 0) for key in keys_of(image)), image.id

    ordered: list[EngineImage] = []
    for image in sorted(candidates.values(), key=last_use):
        key = image.id
        while not children[key] and (leaf := candidates.pop(key, None)):
            key = leaf.parent
            parent = by_id.get(leaf.parent)
            children[key] -= 1
            ordered.append(replace(leaf, size=max(0, leaf.size - (parent.size if parent else 0))))
    return ordered


def removable_cache(ledger: Ledger, records: Iterable[CacheRecord]) -> list[CacheRecord]:
    """Return the records that only swarmpy's builds have used, least recently used first."""
    own = (item for item in records if not item.in_use and ledger.cache.get(item.id) == item.used_at)
    return sorted(own, key=lambda item: (item.used_at, -item.created_at))


def is_foreign(ledger: Ledger, image: EngineImage) -> bool:
    """Return whether someone else may have built the image here: swarmpy did not build, pull or load it."""
    return image.id not in ledger.images and not _is_own(ledger, image)


def _own_tags(ledger: Ledger, image_id: str) -> tuple[str, ...]:
    own = ledger.images.get(image_id)
    return own.tags if own else ()


def _is_own(ledger: Ledger, image: EngineImage) -> bool:
    """Return whether swarmpy brought the image, and nobody else has named it."""
    others = {tag for tag in image.tags if not id_in_tag(tag)}
    if image.id in ledger.images:
        return others.issubset(ledger.images[image.id].tags)
    pulled_by_user = any(not name.startswith(f"{ENGINE_REPOSITORY}@") for name in image.digests)
    return bool(image.tags) and not others and not pulled_by_user


def _latest_builds(ledger: Ledger, present: Iterable[EngineImage]) -> set[str]:
    """Return the images of each repository's last build. They may await a push, and are the next cache."""
    builds = [
        (tag.rpartition(":")[0], own.built_at, image.id)
        for image in present
        if (own := ledger.images.get(image.id)) and own.built_at
        for tag in own.tags
        if tag in image.tags
    ]
    latest = {repository: built_at for repository, built_at, _ in sorted(builds)}
    return {image_id for repository, built_at, image_id in builds if built_at == latest[repository]}
