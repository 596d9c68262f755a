"""Sends the page a file, or a folder as a tar archive, from a snapshot."""

import tarfile

import aiohttp
from aiohttp import web

from swarmpy.web.stacks import field
from swarmpy.web.upstream import REPOSITORY_TIMEOUT, Json, RequestError, Upstream

CHUNK_BYTES = 1 << 16


async def send_file(upstream: Upstream, request: web.Request, body: Json) -> web.StreamResponse:
    """Send what the service's task had at `path` in a `snapshot`. The browser never interprets it."""
    query = {"path": field(body, "path", str), "snapshot": field(body, "snapshot", str)}
    path = f"/swarmpy/v1/targets/{request.match_info['id']}/snapshot/archive"
    response = web.StreamResponse(headers={"Content-Disposition": "attachment"})
    try:
        async with upstream.open("GET", path, query, timeout=REPOSITORY_TIMEOUT) as archive:
            size = archive.headers["X-Swarmpy-Size"]
            response.content_type = "application/octet-stream" if size else "application/x-tar"
            if size:
                response.content_length = int(size)  # which also cuts off the archive's padding
                await _skip_header(archive.content)
            await response.prepare(request)
            async for chunk in archive.content.iter_chunked(CHUNK_BYTES):
                await response.write(chunk)
    except RequestError:
        if not response.prepared:
            raise
        if request.transport is not None:  # the page must not save half a file
            request.transport.abort()
    return response


async def _skip_header(archive: aiohttp.StreamReader) -> None:
    """Read up to the content of the archive's first file."""
    header = tarfile.TarInfo.frombuf(await archive.readexactly(tarfile.BLOCKSIZE), "utf-8", "replace")
    if header.type == tarfile.XHDTYPE:  # extended attributes, and then the header itself
        await archive.readexactly(header.size + -header.size % tarfile.BLOCKSIZE + tarfile.BLOCKSIZE)
