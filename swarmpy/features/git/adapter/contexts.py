"""Unpacks a build's context for buildx. In an archive, our Dockerfile would be among the files to COPY."""

import asyncio
import shutil
import tarfile
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

from swarmpy.model.errors import FailedPrecondition


async def unpack(archive: AsyncIterator[bytes], target: Path) -> None:
    """Write an untrusted archive to the empty directory `target`. Raises FailedPrecondition and OSError."""
    with tempfile.TemporaryFile(dir=target) as file:
        async for data in archive:
            await asyncio.to_thread(file.write, data)
        file.seek(0)
        try:
            with tarfile.open(fileobj=file, mode="r:") as tar:
                for member in tar:
                    await asyncio.to_thread(_extract, tar, member, target)
        except (tarfile.TarError, FileExistsError, ValueError) as error:
            raise FailedPrecondition(f"the context is malformed: {error}") from None


def _extract(tar: tarfile.TarFile, member: tarfile.TarInfo, target: Path) -> None:
    """Extract one member below `target`. Nothing is written through a link, or over anything else."""
    path = target
    for part in member.name.split("/"):
        if part in ("", ".", "..") or path.is_symlink():
            raise ValueError(f"{member.name[:200]!r} leads out of it")
        if not path.is_dir():  # an ignored directory, from which the member is an exception
            path.mkdir()
            path.chmod(0o755)
        path /= part
    if member.issym():
        path.symlink_to(member.linkname)
        return
    if member.isdir():
        path.mkdir()
    elif member.isreg() and (content := tar.extractfile(member)):
        with path.open("xb") as file:
            shutil.copyfileobj(content, file)
    else:
        raise ValueError(f"{member.name[:200]!r} is of a kind that git does not store")
    path.chmod(member.mode & 0o777)
