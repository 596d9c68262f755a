"""The real rclone on storage with the limits of hosted services: a scripted S3, and sshd behind a proxy."""

import asyncio
import base64
import hashlib
import io
import os
import re
import socket
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web

from swarmpy.features.snapshots.adapter.restic import make_restic, rclone
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model.objects import Repository
from tests import restic_servers as servers
from tests.cli.ssh.server import write_script
from tests.features.snapshots.sftp_link import linked_sftp

pytestmark = [pytest.mark.restic, pytest.mark.slow]
NAME = "ab" * 32


@pytest.fixture(
    autouse=True, params=["distribution", pytest.param("recent", marks=[pytest.mark.s3, pytest.mark.full])]
)
def _version(request, monkeypatch):
    if request.param == "recent":
        monkeypatch.setattr(rclone, "PATH", f"{servers.TOOLS}:{rclone.PATH}")


def xml(body, status=200, headers=None):
    return web.Response(text=body, status=status, headers=headers, content_type="application/xml")


class Bucket:
    """As much of S3 as an upload of one part needs."""

    def __init__(self, *, version_status=0, kms=False, refused=()):
        self.version_status, self.kms, self.refused = version_status, kms, refused
        self.parts, self.objects = {}, {}

    async def handle(self, request):
        body = await request.read()
        if request.method in self.refused:
            return xml("<Error><Code>AccessDenied</Code><Message>Not in the policy</Message></Error>", 403)
        if "versionId" in request.query:
            return web.Response(status=self.version_status)
        if "prefix" in request.query:
            return xml("<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>")
        if request.method in ("POST", "PUT"):
            return self.upload(request, body)
        if request.path not in self.objects:
            return web.Response(status=404)
        if request.method == "DELETE":
            del self.objects[request.path]
            return web.Response(status=204)
        return web.Response(body=self.objects[request.path], headers=self.headers(request.path))

    def upload(self, request, body):
        if "uploads" in request.query:
            return xml(
                "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>"
            )
        if request.method == "PUT":
            assert base64.b64decode(request.headers["Content-MD5"]) == hashlib.md5(body).digest()
            self.parts[request.path] = body
            return web.Response(headers={"ETag": f'"{hashlib.md5(body).hexdigest()}"'})
        self.objects[request.path] = self.parts.pop(request.path)
        headers = self.headers(request.path)
        result = (
            f"<CompleteMultipartUploadResult><ETag>{headers['ETag']}</ETag></CompleteMultipartUploadResult>"
        )
        return xml(result, headers=headers)

    def headers(self, path):
        stored = b"ciphertext" if self.kms else self.objects[path]
        etag = hashlib.md5(hashlib.md5(stored).digest()).hexdigest()
        headers = {"ETag": f'"{etag}-1"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        if self.version_status:
            headers["x-amz-version-id"] = "1"
        return headers

    @asynccontextmanager
    async def served(self):
        """The bucket's name is no host name, so that rclone puts it in the path even for AWS."""
        runner = web.ServerRunner(web.Server(self.handle))
        await runner.setup()
        listener = socket.create_server(("127.0.0.1", 0))
        await web.SockSite(runner, listener).start()
        location = f"s3:http://127.0.0.1:{listener.getsockname()[1]}/Test_Bucket"
        try:
            yield Repository(location=location, password=servers.PASSWORD, env=servers.S3_ENV)
        finally:
            await runner.cleanup()


@pytest.mark.parametrize(
    ("is_aws", "traits"),
    [(True, {"version_status": 403}), (True, {"kms": True}), (False, {"version_status": 501})],
    ids=["versioned", "kms", "r2"],
)
async def test_an_upload_that_the_bucket_stored_succeeds(is_aws, traits, monkeypatch):
    if is_aws:
        monkeypatch.setattr(rclone, "_AWS", re.compile(r"127\.0\.0\.1:\d+(?P<region>)"))
    async with Bucket(**traits).served() as storage, rclone.serving(storage) as server:
        await server.write(f"volume/index/{NAME}", io.BytesIO(b"content"))
        assert await server.read(f"volume/index/{NAME}") == b"content"


async def test_a_refusal_is_reported_although_the_reply_overtakes_the_log(monkeypatch):
    read_line = rclone.read_line

    async def read_late(reader):
        line = await read_line(reader)
        await asyncio.sleep(0.2)
        return line

    monkeypatch.setattr(rclone, "read_line", read_late)
    monkeypatch.setattr(rclone, "LOG_TIMEOUT", 60, raising=False)
    async with Bucket(refused=["POST"]).served() as storage, rclone.serving(storage) as server:
        with pytest.raises(ResticError, match="AccessDenied: Not in the policy"):
            await server.write(f"volume/index/{NAME}", io.BytesIO(b"content"))


@pytest.mark.full
@pytest.mark.parametrize("method", ["POST", "PUT", "GET", "DELETE"])
async def test_the_check_of_a_bucket_fails_with_its_own_error(method, tmp_path):
    gateway = make_restic(tmp_path).gateway
    bucket = Bucket()
    async with bucket.served() as storage:
        await gateway.check_writing(storage, "cluster")
        assert not bucket.objects
        bucket.refused = [method]
        with pytest.raises(ResticError, match="AccessDenied"):
            await gateway.check_writing(storage, "cluster")


@pytest.mark.ssh
async def test_busy_nodes_share_four_sftp_connections(tmp_path):
    async def work(number):
        path = f"volume/data/{number:02}{NAME[2:]}"
        await server.write(path, io.BytesIO(b"content"))
        assert await server.read(path) == b"content"
        assert path[-64:].encode() in await server.read("volume/data/")

    async with linked_sftp(tmp_path) as link, rclone.serving(link.storage) as server:
        await asyncio.gather(*map(work, range(12)))
        await server.write(f"volume/data/{NAME}", io.BytesIO(bytes(1)))
        os.truncate(tmp_path / f"repository/volume/data/ab/{NAME}", 1 << 30)
        async with AsyncExitStack() as stalled_downloads:
            for _ in range(5):
                await stalled_downloads.enter_async_context(server.request("GET", f"volume/data/{NAME}"))
            await work(12)
    assert link.most_connections <= 4


@pytest.mark.ssh
@pytest.mark.parametrize(
    "kind",
    ["index", *(pytest.param(kind, marks=pytest.mark.full) for kind in ("data", "snapshots", "locks"))],
)
async def test_an_upload_that_is_cut_leaves_nothing_under_its_name(kind, tmp_path):
    content = os.urandom(900_000)
    path = f"volume/{kind}/{NAME}"
    async with linked_sftp(tmp_path) as link, rclone.serving(link.storage) as server:
        link.budget = 300_000
        with pytest.raises(ResticError):
            await server.write(path, io.BytesIO(content))
        assert not list(tmp_path.rglob(NAME))
        link.budget = float("inf")
        await server.write(path, io.BytesIO(content))
        (stored,) = tmp_path.rglob(NAME)
        inode = stored.stat().st_ino
        await server.write(path, io.BytesIO(content))
        assert stored.stat().st_ino == inode, "a repeated upload never takes the file away"
        assert await server.read(path) == content


async def test_a_file_that_a_mount_cannot_flush_does_not_get_its_name(tmp_path, monkeypatch):
    write_script(tmp_path / "bin/sync", "echo 'sync: Input/output error' >&2; exit 1")
    monkeypatch.setattr(rclone, "PATH", f"{tmp_path}/bin:{rclone.PATH}")
    storage = servers.path_repository(tmp_path)
    async with rclone.serving(storage) as server:
        with pytest.raises(ResticError, match="Input/output error"):
            await server.write(f"volume/index/{NAME}", io.BytesIO(b"content"))
    assert not list(Path(storage.location).rglob(NAME))


async def test_the_remote_control_needs_the_password(tmp_path):
    async with (
        rclone.serving(servers.path_repository(tmp_path)) as server,
        aiohttp.request("POST", f"{server._control_url}rc/noop") as reply,
    ):
        assert reply.status == 401
