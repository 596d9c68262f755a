"""Pushes an image from the client's own Engine: exports it, and uploads the layers that the cluster lacks.

The archive is read here, so that a manager never parses one from a user. See features/images/api/upload.py
for the request's format.
"""

import base64
import json
import tarfile
import tempfile
import zlib
from collections.abc import Collection, Iterator
from contextlib import ExitStack
from typing import IO, NamedTuple
from urllib.parse import quote

from swarmpy.cli.commands.volumes.progress import Progress
from swarmpy.cli.format.human import format_bytes
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import ApiError, Client
from swarmpy.features.images.cli.own_engine import engine_for
from swarmpy.model import platforms
from swarmpy.model.compression import Decompressor

IMAGES = "/swarmpy/v1/images"
CHUNK_BYTES = 1 << 20


class Export(NamedTuple):
    """An image's configuration, and its layers in the exported archive by the digest of their content."""

    config: bytes
    layers: dict[str, IO[bytes]]


def read_export(archive: IO[bytes]) -> Export:
    """Read the first image of what `docker save` wrote. Raises ValueError."""
    try:
        tar = tarfile.open(fileobj=archive, mode="r:")  # noqa: SIM115  the caller closes the file

        def member(name: str) -> IO[bytes]:
            if (content := tar.extractfile(name)) is None:
                raise KeyError(name)
            return content

        entry = json.load(member("manifest.json"))[0]
        config = member(entry["Config"]).read()
        digests = json.loads(config)["rootfs"].get("diff_ids") or ()
        return Export(config, dict(zip(digests, map(member, entry["Layers"] or ()), strict=True)))
    except (tarfile.TarError, LookupError, TypeError, AttributeError, RecursionError) as error:
        raise ValueError(f"{type(error).__name__}: {error}") from None


def _content(layer: IO[bytes]) -> Iterator[bytes]:
    """Yield a layer uncompressed. The containerd store exports layers as it received them."""
    layer.seek(0)
    decompressor = Decompressor()
    while data := layer.read(CHUNK_BYTES):
        yield from decompressor.feed(data)
    yield from decompressor.feed(b"")


def _export(engine: Client, name: str, platform: str, archive: IO[bytes], progress: Progress) -> Export:
    fields = zip(
        ("os", "architecture", "variant"), platforms.split(platform) if platform else (), strict=False
    )
    query = {"platform": json.dumps(dict(fields))} if platform else {}  # Engines before 28 ignore it
    progress.say(f"Exporting {name} from this machine's Engine")
    try:
        engine.get(f"/images/{quote(name, safe='/:@')}/json")
    except ApiError as error:
        if error.status != 404:
            raise
        raise CommandError(f"image {name} is not in this machine's Engine: build or pull it first") from None
    tagged = name if ":" in name.rpartition("/")[2] else f"{name}:latest"  # a bare name exports all tags
    for data in engine.stream("/images/get", {"names": tagged, **query}):
        archive.write(data)
        progress.count(name, archive.tell(), None)
    archive.seek(0)
    return read_export(archive)


def _body(name: str, exports: list[Export], missing: Collection[str], progress: Progress) -> Iterator[bytes]:
    layers = {digest: layer for one in exports for digest, layer in one.layers.items()}
    sizes = {digest: sum(map(len, _content(layer))) for digest, layer in layers.items() if digest in missing}
    total = sum(sizes.values())
    sent = 0
    progress.say(f"Uploading {len(sizes)} of the {len(layers)} layers of {name} ({format_bytes(total)})")
    header = {"configs": [base64.b64encode(one.config).decode() for one in exports], "layers": sizes}
    compressor = zlib.compressobj(1, wbits=16 + zlib.MAX_WBITS)
    yield compressor.compress(json.dumps(header).encode() + b"\n")
    for digest in sizes:
        for data in _content(layers[digest]):
            yield compressor.compress(data)
            sent += len(data)
            progress.count(name, sent, total)
    yield compressor.flush()


def upload(
    client: Client, query: dict[str, str], only: Collection[str], sources: Collection[str], progress: Progress
) -> Iterator[bytes]:
    """Upload the image that `query` names, and yield the response as that of a push. Raises CommandError."""
    name = query["name"]
    client.call("POST", f"{IMAGES}/missing", {"layers": []}, query={"name": name})  # is the name allowed?
    engine = engine_for(client)
    with ExitStack() as files:
        try:
            exports = [
                _export(engine, source, platform, files.enter_context(tempfile.TemporaryFile()), progress)
                for source in sources or [name]
                for platform in [*map(platforms.parse, only)] or [""]
            ]
            digests = [] if query["dry_run"] == "True" else [key for one in exports for key in one.layers]
            reply = client.call("POST", f"{IMAGES}/missing", {"layers": digests}, query={"name": name})
            body = _body(name, exports, reply["missing"], progress)
            yield from client.upload_stream(f"{IMAGES}/upload", query, body, "application/gzip")
        except ValueError as error:
            raise CommandError(
                f"cannot read the Engine's export of {name} ({error}): build or pull the image again"
            ) from None
