"""The blob store and image archives, on real files."""

import hashlib
import io
import json
import tarfile
from functools import partial
from pathlib import Path

import pytest

from swarmpy.features.images.adapter import overlay2
from swarmpy.features.images.adapter import store as stores
from swarmpy.features.images.adapter.archive import pack, unpack, unpack_platforms
from swarmpy.features.images.adapter.store import FileBlobStore
from swarmpy.features.images.streams import CorruptBlobError, read_blob
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.images import engine_tag
from tests.features.images.exports import LAYERS, export, write_overlay2


def files_in(directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file()]


async def test_a_packed_image_has_only_its_own_blobs_and_tag(tmp_path: Path) -> None:
    store = FileBlobStore(tmp_path / "a")
    image = unpack(io.BytesIO(export()), store)
    assert [layer.compression for layer in image.layers] == ["", "gzip", ""]
    assert len(files_in(tmp_path)) == 3
    packed = b"".join([data async for data in pack(image, image.blobs[:3], partial(read_blob, store))])
    with tarfile.open(fileobj=io.BytesIO(packed)) as tar:
        assert [entry["RepoTags"] for entry in json.load(tar.extractfile("manifest.json"))] == [
            [engine_tag(image.id)]
        ]
        assert len(tar.getnames()) == 3 + 4
    assert unpack(io.BytesIO(packed), FileBlobStore(tmp_path / "b")) == image


@pytest.mark.parametrize(
    "archive", [b"", export()[:5000], export(without="2/layer.tar"), export(without="manifest.json")], ids=len
)
def test_a_broken_export_leaves_nothing(tmp_path: Path, archive: bytes) -> None:
    with pytest.raises(FailedPrecondition, match="cannot read the Engine's export"):
        unpack(io.BytesIO(archive), FileBlobStore(tmp_path))
    assert files_in(tmp_path) == []


def test_space_is_reserved_for_the_raft_log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stores, "RESERVED_BYTES", 1 << 60)
    with pytest.raises(FailedPrecondition, match="swarmpy image prune"):
        unpack(io.BytesIO(export()), FileBlobStore(tmp_path))


@pytest.mark.parametrize("damaged", [b"", LAYERS[0][:-1] + b"x", LAYERS[0] + b"x"], ids=len)
async def test_a_corrupt_blob_is_dropped_and_not_copied(tmp_path: Path, damaged: bytes) -> None:
    source, target = FileBlobStore(tmp_path / "a"), FileBlobStore(tmp_path / "b")
    layer = unpack(io.BytesIO(export()), source).layers[0]
    source.path(layer.digest).write_bytes(damaged)
    with pytest.raises(CorruptBlobError):
        await target.write(layer, read_blob(source, layer))
    assert (layer.digest in source.digests(), files_in(tmp_path / "b")) == (False, [])


async def test_a_sweep_waits_for_holds(tmp_path: Path) -> None:
    store = FileBlobStore(tmp_path)
    with store.hold():
        image = unpack(io.BytesIO(export()), store)
        await store.sweep(())
        assert len(store.digests()) == 3
    (tmp_path / "tmp" / "left-by-a-crash").write_text("")
    await store.sweep([image.digest])
    assert files_in(tmp_path) == [store.path(image.digest)]


async def test_layers_that_the_store_has_are_not_written_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = FileBlobStore(tmp_path)
    image = unpack(io.BytesIO(export()), store)
    packed = b"".join([data async for data in pack(image, image.blobs[:3], partial(read_blob, store))])
    sizes: list[int] = []
    monkeypatch.setattr("swarmpy.features.images.adapter.archive.MAX_CONFIG_BYTES", 10_000)
    monkeypatch.setattr(store, "check_space", sizes.append)
    assert unpack(io.BytesIO(packed), store) == image
    assert max(sizes) < len(LAYERS[0])


@pytest.mark.parametrize("content", [b"content", b"changed", b"longer content"])
def test_a_layer_is_reassembled_only_if_it_is_intact(tmp_path: Path, content: bytes) -> None:
    store = FileBlobStore(tmp_path / "store")
    image = overlay2.export(tmp_path, write_overlay2(tmp_path, content=content), store, lambda _: None)
    if content == b"content":
        assert store.digests() == {blob.digest for blob in image.blobs}
        assert store.path(image.layers[0].digest).read_bytes() == b"<content>"
    else:
        assert (image, files_in(tmp_path / "store")) == (None, [])


@pytest.mark.parametrize("host_variant", ["present", "absent"])
def test_every_complete_platform_of_an_index_is_read(tmp_path: Path, host_variant: str) -> None:
    files: dict[str, bytes] = {}

    def blob(value: object) -> dict[str, str]:
        data = json.dumps(value).encode()
        files[f"blobs/sha256/{hashlib.sha256(data).hexdigest()}"] = data
        return {"digest": f"sha256:{hashlib.sha256(data).hexdigest()}"}

    def manifest(architecture: str, system: str = "linux") -> dict[str, str]:
        layer = blob(architecture)
        config = blob({"os": system, "architecture": architecture, "rootfs": {"diff_ids": [layer["digest"]]}})
        return blob({"config": config, "layers": [layer]})

    own = manifest("amd64")
    layer, config, _ = files
    files["manifest.json"] = json.dumps([{"Config": config, "Layers": [layer]}]).encode()
    not_pulled = {"digest": f"sha256:{'0' * 64}"}
    index = blob({"manifests": [manifest("arm64"), own, manifest("unknown", "unknown"), not_pulled]})
    files["index.json"] = json.dumps({"manifests": [index, index]}).encode()
    if host_variant == "absent":
        del files[layer]
    with tarfile.open(tmp_path / "a.tar", "w") as tar:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(data)
            tar.addfile(member, io.BytesIO(data))
    store = FileBlobStore(tmp_path / "store")
    with (tmp_path / "a.tar").open("rb") as archive:
        images = unpack_platforms(archive, store)
    assert [image.architecture for image in images] == ["amd64", "arm64"][host_variant == "absent" :]
    assert store.digests() == {blob.digest for image in images for blob in image.blobs}
