"""A file from a snapshot arrives without its archive, and never in part."""

import io
import tarfile

import aiohttp
import pytest
from aiohttp import test_utils, web

from swarmpy.web.downloads import send_file
from swarmpy.web.upstream import Upstream


@pytest.mark.parametrize("name", ["_data/a", "_data/" + "ü" * 200])
@pytest.mark.parametrize("content", [b"", b"<script>" * 20_001])
@pytest.mark.parametrize("is_cut", [False, True])
async def test_the_page_gets_the_whole_file_or_an_error(name, content, is_cut):
    async def daemon(request):
        member, archive = tarfile.TarInfo(name), io.BytesIO()
        member.size = len(content)
        with tarfile.open(fileobj=archive, mode="w") as tar:
            tar.addfile(member, io.BytesIO(content))
        response = web.StreamResponse(headers={"X-Swarmpy-Size": str(len(content))})
        await response.prepare(request)
        await response.write(archive.getvalue()[: 50_000 if is_cut else None])
        if is_cut:
            request.transport.close()
        return response

    async def page(request):
        return await send_file(
            Upstream(http, "daemon", is_user=True), request, {"path": "/a", "snapshot": "s"}
        )

    app = web.Application()
    app.add_routes([web.get("/swarmpy/v1/targets/web/snapshot/archive", daemon), web.get("/{id}", page)])
    async with (
        test_utils.TestServer(app) as server,
        aiohttp.ClientSession(server.make_url("/")) as http,
        http.get("/web") as reply,
    ):
        assert (reply.content_type, reply.headers["Content-Disposition"]) == (
            "application/octet-stream",
            "attachment",
        )
        if is_cut and content:
            with pytest.raises(aiohttp.ClientPayloadError):
                await reply.read()
        else:
            assert await reply.read() == content
