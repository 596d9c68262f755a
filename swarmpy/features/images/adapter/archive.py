"""Image archives: reads what `docker save` writes, and writes what `docker load` reads.

Engines up to 24 export Docker's legacy layout. Later ones export an OCI layout, whose layers are compressed
if they come from the containerd image store. `manifest.json` names one image. The other platforms of
the containerd store are only in `index.json`.
"""

import hashlib
import json
import posixpath
import tarfile
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import IO, Any

import msgspec

from swarmpy.features.images.adapter.store import FileBlobStore
from swarmpy.features.images.port import ReadBlob
from swarmpy.model import decoding
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.images import MAX_CONFIG_BYTES, engine_tag, parse_config
from swarmpy.model.objects import Blob, Image

BLOCK_BYTES = 1 << 20
_COMPRESSIONS = {b"\x1f\x8b\x08": "gzip", b"\x28\xb5\x2f\xfd": "zstd"}
_OCI = "application/vnd.oci.image"


class _ManifestEntry(msgspec.Struct, frozen=True, rename="pascal"):
    config: str
    layers: tuple[str, ...] | None = None


class _Descriptor(msgspec.Struct, frozen=True):
    digest: str


class _OciManifest(msgspec.Struct, frozen=True):
    """An index, which has `manifests`, or the manifest of one image."""

    manifests: tuple[_Descriptor, ...] | None = None
    config: _Descriptor | None = None
    layers: tuple[_Descriptor, ...] | None = None


def unpack(archive: IO[bytes], store: FileBlobStore) -> Image:
    """Like `unpack_platforms`, for an image that is known to have one."""
    return unpack_platforms(archive, store)[0]


def unpack_platforms(archive: IO[bytes], store: FileBlobStore) -> list[Image]:
    """Copy the images in an exported archive to the store, one for each platform and the Engine's own first.
    Blocks. Raises ClusterError.

    Members are staged under their digests, so no name in the archive becomes a path.
    """
    with store.disk_errors(), store.staging() as directory:
        try:
            members = _stage_members(archive, store, directory)
            entries = list(_indexed_entries(directory, members))
            if "manifest.json" in members or not entries:
                manifest = _read_small(directory, members["manifest.json"])
                named = decoding.from_json(manifest, list[_ManifestEntry] | None) or []
                entries[:0] = (one for one in named if not entries or one in entries)
            images: dict[str, Image] = {}
            for image in (_image(directory, members, entry) for entry in entries):
                images.setdefault(image.id, image)
            if not images:
                raise ValueError("it has no complete image")
        except (tarfile.TarError, LookupError, ValueError, RecursionError) as error:
            reason = f"it lacks {error}" if isinstance(error, KeyError) else error
            raise FailedPrecondition(
                f"cannot read the Engine's export of the image ({reason}): build or pull the image again"
            ) from None
        for digest in {blob.digest for image in images.values() for blob in image.blobs} - store.digests():
            store.commit(directory / digest, digest)
    return list(images.values())


def _indexed_entries(directory: Path, members: dict[str, Blob]) -> Iterator[_ManifestEntry]:
    """Yield the images below `index.json`. It also lists the platforms that the Engine has not pulled."""
    names = ["index.json"] if "index.json" in members else []
    for name in names:  # grows by each manifest once
        manifest = decoding.from_json(_read_small(directory, members[name]), _OciManifest)
        children = dict.fromkeys(_path(child.digest) for child in manifest.manifests or ())
        names += [child for child in children if child in members and child not in names]
        if manifest.config is not None:
            config, *layers = (_path(blob.digest) for blob in (manifest.config, *(manifest.layers or ())))
            complete = members.keys() >= {config, *layers}
            system = parse_config(_read_small(directory, members[config])).os if complete else ""
            if system not in ("", "unknown"):  # attestations have none
                yield _ManifestEntry(config, tuple(layers))


def _image(directory: Path, members: dict[str, Blob], entry: _ManifestEntry) -> Image:
    config = members[entry.config]
    layers = tuple(members[name] for name in entry.layers or ())
    parsed = parse_config(_read_small(directory, config))
    if len(layers) != len(parsed.rootfs.diff_ids):
        raise ValueError("its manifest and its configuration list different layers")
    return Image(
        id=config.digest.removeprefix("sha256:"),
        os=parsed.os,
        architecture=parsed.architecture,
        config_size=config.size,
        layers=layers,
    )


def _stage_members(archive: IO[bytes], store: FileBlobStore, directory: Path) -> dict[str, Blob]:
    members: dict[str, Blob] = {}
    links: dict[str, str] = {}
    stored = store.digests()
    with tarfile.open(fileobj=archive, mode="r|", bufsize=BLOCK_BYTES) as tar:
        for member in tar:
            name = posixpath.normpath(member.name)
            if member.issym():  # the legacy layout stores a repeated layer once
                links[name] = posixpath.normpath(posixpath.join(posixpath.dirname(name), member.linkname))
            elif member.isreg() and (content := tar.extractfile(member)):
                digest = f"sha256:{name.removeprefix('blobs/sha256/')}"
                if (
                    member.size > MAX_CONFIG_BYTES and digest in stored
                ):  # a layer that need not be written again
                    members[name] = Blob(digest, member.size, _compression(content.read(4)))
                else:
                    store.check_space(member.size)
                    members[name] = _stage(content, directory)
    return members | {name: members[target] for name, target in links.items() if target in members}


def _stage(content: IO[bytes], directory: Path) -> Blob:
    """Write a member to the directory. It is not flushed yet: the store often has it already."""
    checksum = hashlib.sha256()
    head = b""
    with (directory / "member").open("wb") as file:
        while data := content.read(BLOCK_BYTES):
            head = head or data[:4]
            checksum.update(data)
            file.write(data)
        size = file.tell()
    digest = f"sha256:{checksum.hexdigest()}"
    (directory / "member").rename(directory / digest)
    return Blob(digest, size, _compression(head))


def _compression(head: bytes) -> str:
    return next((name for magic, name in _COMPRESSIONS.items() if head.startswith(magic)), "")


def _read_small(directory: Path, blob: Blob) -> bytes:
    if blob.size > MAX_CONFIG_BYTES:
        raise ValueError(f"its metadata is larger than {MAX_CONFIG_BYTES >> 20} MiB")
    return (directory / blob.digest).read_bytes()


async def pack(image: Image, blobs: Sequence[Blob], read: ReadBlob) -> AsyncGenerator[bytes]:
    """Yield an archive of `blobs` that both of the Engine's image stores can load.

    The manifests are written here and name one image with one tag, so a peer cannot add or retag images. They
    come last, so an archive that breaks off loads nothing.
    """
    for blob in blobs:
        yield _header(_path(blob.digest), blob.size)
        async with aclosing(read(blob)) as chunks:
            async for data in chunks:
                yield data
        yield _padding(blob.size)
    files = _manifests(image).items()
    yield b"".join(_header(name, len(data)) + data + _padding(len(data)) for name, data in files)
    yield bytes(2 * tarfile.BLOCKSIZE)


def _manifests(image: Image) -> dict[str, bytes]:
    """Return `manifest.json` for the classic store, and an OCI layout for the containerd store."""
    tag = engine_tag(image.id)
    manifest_type = f"{_OCI}.manifest.v1+json"
    layers = [
        _descriptor(f"{_OCI}.layer.v1.tar+{blob.compression}".removesuffix("+"), blob)
        for blob in image.layers
    ]
    config = _descriptor(f"{_OCI}.config.v1+json", image.config)
    manifest = _json({"schemaVersion": 2, "mediaType": manifest_type, "config": config, "layers": layers})
    blob = Blob(f"sha256:{hashlib.sha256(manifest).hexdigest()}", len(manifest))
    entry = _descriptor(manifest_type, blob) | {"annotations": {"io.containerd.image.name": tag}}
    paths = [_path(layer.digest) for layer in image.layers]
    return {
        _path(blob.digest): manifest,
        "index.json": _json({"schemaVersion": 2, "mediaType": f"{_OCI}.index.v1+json", "manifests": [entry]}),
        "oci-layout": _json({"imageLayoutVersion": "1.0.0"}),
        "manifest.json": _json([{"Config": _path(image.digest), "RepoTags": [tag], "Layers": paths}]),
    }


def _descriptor(media_type: str, blob: Blob) -> dict[str, Any]:
    return {"mediaType": media_type, "digest": blob.digest, "size": blob.size}


def _json(value: Any) -> bytes:
    return json.dumps(value).encode()


def _path(digest: str) -> str:
    return f"blobs/sha256/{digest.removeprefix('sha256:')}"


def _header(name: str, size: int) -> bytes:
    member = tarfile.TarInfo(name)
    member.size = size
    return member.tobuf()


def _padding(size: int) -> bytes:
    return bytes(-size % tarfile.BLOCKSIZE)
