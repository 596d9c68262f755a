"""Which changes between two stored images a volume hides."""

import gzip
import hashlib
import io
import tarfile

import pytest

from swarmpy.features.images.adapter.store import FileBlobStore
from swarmpy.features.stacks import streams
from swarmpy.features.stacks.plan.deploy import Stack
from swarmpy.model.images import LABEL, PUSHED
from swarmpy.model.objects import Blob, Image
from swarmpy.plan.volumes.mounts import new_volume
from swarmpy.state.changes import Put
from tests.features.stacks.harness import LABELS, StackHarness, service

WRITABLE = {"Type": "volume", "Source": "s_www", "Target": "/www/", "VolumeOptions": {"Labels": LABELS}}
WWW = WRITABLE | {"ReadOnly": True}


def layer(files, time=0):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, data in files.items():
            info = tarfile.TarInfo(name)
            info.size, info.mtime = len(data), time
            tar.addfile(info, io.BytesIO(data))
    return buffer.getvalue()


BASE = layer({"www/base": b"b"})
PAGES = {"www/index.html": b"1" * 600_000, "www/tmp/a": b"1", "www2/a": b"1"}


@pytest.fixture
def rebuild(tmp_path):
    """Deploy an image with PAGES, and return the warnings for one with other layers."""
    h = StackHarness()
    store = FileBlobStore(tmp_path)
    (tmp_path / "sha256").mkdir()

    def web(key, layers, mounts):
        blobs = []
        for data in (BASE, *layers):
            digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
            store.path(digest).write_bytes(data)
            blobs.append(Blob(digest, len(data), "gzip" if data.startswith(b"\x1f") else ""))
        h.put(Put(Image(id=key * 64, layers=tuple(blobs))))
        container = {"Image": f"web:1@sha256:{key * 64}", "Labels": {LABEL: PUSHED}}
        return service("s_web", mounts=mounts, container=container)

    async def rebuild(*layers, mounts=(WWW, {"Type": "tmpfs", "Target": "/www/tmp"})):
        h.put(Put(new_volume(h.state, "s_www", "node-w1")))
        h.deploy(web("a", [layer(PAGES)], mounts))
        steps = h.steps(Stack("s", services=(web("b", layers, mounts),)))
        [step] = await streams.with_hidden_files(store, h.state, steps)
        return " ".join(step.warnings)

    return rebuild


@pytest.mark.parametrize(
    ("layers", "files"),
    [
        ([layer(PAGES | {"www/index.html": b"1" * 599_999 + b"2"})], "'index.html'"),
        ([gzip.compress(layer(PAGES | {"./www/a": b"", "www/b": b""}))], "'a' and 1 more"),
        ([layer({})], "'index.html'"),
        ([layer(PAGES), layer({"www/.wh.base": b""})], "'base'"),
        ([layer(PAGES, 1), layer({"www/.wh..wh..opq": b""})], "'index.html'"),
    ],
)
async def test_a_changed_added_or_deleted_file_is_named(rebuild, layers, files):
    assert f"volume s_www hides what this build changed in /www ({files})" in await rebuild(*layers)


async def test_new_times_other_folders_and_inner_mounts_do_not_count(rebuild):
    assert await rebuild(layer(PAGES | {"www2/a": b"2", "www/tmp/a": b"2"}, time=1)) == ""


async def test_a_volume_that_follows_the_image_does_not_count(rebuild):
    assert await rebuild(layer({}), mounts=[WRITABLE]) == ""


async def test_a_volume_that_never_got_the_files_does_not_count(rebuild):
    assert (
        await rebuild(layer({}), mounts=[WWW | {"VolumeOptions": {"Labels": LABELS, "NoCopy": True}}]) == ""
    )


@pytest.mark.parametrize(
    "data", [b"x" * 600, b"\x1fx", layer(PAGES)[:9000], layer({"x" * 10**6: b""})], ids=len
)
async def test_a_malformed_layer_only_ends_the_comparison(rebuild, data):
    assert "one of their layers cannot be read" in await rebuild(data)


async def test_the_comparison_has_a_deadline(rebuild, monkeypatch):
    monkeypatch.setattr(streams, "COMPARE_TIMEOUT", 0)
    assert "takes too long" in await rebuild(layer({}))
