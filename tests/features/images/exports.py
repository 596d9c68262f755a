"""Image archives, as an Engine exports them."""

import base64
import gzip
import hashlib
import io
import json
import tarfile
from pathlib import Path

LAYERS = (b"base" * 200_000, gzip.compress(b"top", mtime=0))


def export(architecture: str = "amd64", without: str = "", top: bytes = LAYERS[1]) -> bytes:
    """Return an archive in the legacy layout, whose first layer is repeated as a link."""
    contents = (LAYERS[0], b"top", LAYERS[0])
    diff_ids = [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in contents]
    manifest = [
        {"Config": "c.json", "RepoTags": ["nginx:latest"], "Layers": [f"{n}/layer.tar" for n in "123"]}
    ]
    files = {
        "1/layer.tar": LAYERS[0],
        "2/layer.tar": top,
        "../outside": b"x",
        "c.json": json.dumps(
            {"os": "linux", "architecture": architecture, "rootfs": {"diff_ids": diff_ids}}
        ).encode(),
        "manifest.json": json.dumps(manifest).encode(),
    }
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        link = tarfile.TarInfo("3/layer.tar")
        link.type, link.linkname = tarfile.SYMTYPE, "../1/layer.tar"
        tar.addfile(link)
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(data)
            if name != without:
                tar.addfile(member, io.BytesIO(data))
    return out.getvalue()


TAR_SPLIT = b"\n".join(
    json.dumps(entry).encode()
    for entry in (
        {"type": 2, "payload": base64.b64encode(b"<").decode()},
        {"type": 1, "name": "directory/", "payload": None},
        {"type": 1, "name_raw": base64.b64encode(b"./\xff").decode(), "size": 7, "payload": "AAAA"},
        {"type": 2, "payload": base64.b64encode(b">").decode()},
    )
)


def write_overlay2(root: Path, index: bytes = TAR_SPLIT, content: bytes = b"content") -> str:
    """Write an Engine's files for an image with one layer, and return its ID."""
    layer = hashlib.sha256(b"<content>").hexdigest()
    config = json.dumps({"rootfs": {"diff_ids": [f"sha256:{layer}"]}}).encode()
    image_id = hashlib.sha256(config).hexdigest()
    for name, data in {
        f"image/overlay2/imagedb/content/sha256/{image_id}": config,
        f"image/overlay2/layerdb/sha256/{layer}/cache-id": b"cache",
        f"image/overlay2/layerdb/sha256/{layer}/tar-split.json.gz": gzip.compress(index),
        "overlay2/cache/diff/\udcff": content,
    }.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(data)
    return image_id
