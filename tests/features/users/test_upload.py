"""`image push` over `tcp://`: from an Engine on the client, through the listener, into a real blob store."""

import base64
import gzip
import hashlib
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from swarmpy.features.images.adapter.store import FileBlobStore
from swarmpy.features.images.port import ImagePorts
from swarmpy.plan import images
from tests.features.images.exports import LAYERS, export
from tests.features.users.conftest import Remote, head


def digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def body(listed: list[bytes], sent: dict[str, bytes], **config: object) -> bytes:
    """Return an upload of an image with the layers `listed`, of which `sent` follow under their digests."""
    config = {
        "os": "linux",
        "architecture": "amd64",
        "rootfs": {"diff_ids": [*map(digest, listed)]},
        **config,
    }
    header = {
        "configs": [base64.b64encode(json.dumps(config).encode()).decode()],
        "layers": {key: len(data) for key, data in sent.items()},
    }
    return json.dumps(header).encode() + b"\n" + b"".join(sent.values())


async def send(remote: Remote, token: str, name: str, data: bytes) -> tuple[int, bytes]:
    async with remote.connect() as (reader, writer):
        extra = f"Content-Length: {len(data)}\r\nConnection: close\r\n"
        writer.write(head(f"/swarmpy/v1/images/upload?name={name}", token, "POST", extra) + data)
        return int((await reader.readline()).split()[1]), await reader.read()


@pytest.fixture(autouse=True)
def image_ports(store: FileBlobStore) -> ImagePorts:
    return ImagePorts(store, None)  # an upload must not touch the Engine


@pytest.fixture
def store(tmp_path: Path) -> FileBlobStore:
    return FileBlobStore(tmp_path / "images")


@pytest.fixture
async def own_engine() -> AsyncIterator[str]:
    """An Engine on a TCP port, whose export has a compressed layer and a repeated one."""

    async def answer(request: web.BaseRequest) -> web.Response:
        archive = export(top=gzip.compress(b"top"))
        return web.Response(body=archive if request.path == "/images/get" else b"{}")

    async with RawTestServer(answer, host="127.0.0.1") as server:
        yield f"tcp://127.0.0.1:{server.port}"


@pytest.mark.docker_cli
@pytest.mark.slow
async def test_only_missing_layers_are_sent(remote: Remote, store: FileBlobStore, own_engine: str) -> None:
    token = await remote.user("ci", "deployer", Stacks=["shop"])
    assert (await send(remote, token, "shop-base", body([LAYERS[0]], {digest(LAYERS[0]): LAYERS[0]})))[
        0
    ] == 200
    variables = {"SWARMPY_HOST": remote.host, "SWARMPY_TOKEN": token, "DOCKER_HOST": own_engine}
    done = await remote.swarmpy("image", "push", "shop-app", **variables)
    assert "Uploading 1 of the 2 layers" in done.err
    image = images.find(remote.rig.control.current, "shop-app")
    assert done.out == f"shop-app:latest@{image.digest}\n"
    assert [store.path(layer.digest).read_bytes() for layer in image.layers] == [LAYERS[0], b"top", LAYERS[0]]
    refused = await remote.swarmpy("image", "push", "postgres:16", **variables)
    assert (refused.code, "push=postgres" in refused.err, "Exporting" in refused.err) == (1, True, False)


async def test_another_stacks_layer_must_be_sent_too(remote: Remote) -> None:
    owner, other = [await remote.user(name, "deployer", Stacks=[name]) for name in ("bank", "shop")]
    layer, sent = b"private", {digest(b"private"): b"private"}
    assert (await send(remote, owner, "bank-app", body([layer], sent)))[0] == 200
    assert (await send(remote, owner, "bank-next", body([layer], {}, author="next")))[0] == 200
    assert (await send(remote, other, "shop-app", body([layer], {})))[0] == 400
    assert (await send(remote, other, "shop-app", body([layer], {digest(layer): b"guessed"})))[0] == 400
    assert images.find(remote.rig.control.current, "shop-app") is None


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"", "ends early"),
        (b"[]\n", "Expected `object`"),
        (body([b"a"], {digest(b"a"): b"a"})[:-1], "ends early"),
        (body([b"a"], {digest(b"a"): b"b"}), "another digest"),
        (body([], {digest(b"a"): b"a"}), "none of its images lists"),
        (body([], {}, rootfs={"diff_ids": ["../x"]}), "SHA-256 layers"),
        (body([], {}, architecture="amd64=x,linux/arm64"), "no valid platform"),
        (gzip.compress(bytes(9 << 20)), "first line exceeds"),
        (gzip.compress(body([], {}))[:20], "truncated"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_a_bad_upload_stores_nothing(
    remote: Remote, store: FileBlobStore, data: bytes, message: str
) -> None:
    status, reply = await send(remote, await remote.user(), "app", data)
    assert (status, message.encode() in reply) == (400, True), reply
    assert (store.digests(), len(remote.rig.control.current.images)) == (set(), 0)
