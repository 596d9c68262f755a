"""Writing a private directory completely or not at all."""

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from swarmpy.cli.parser.definitions import CommandError


@contextmanager
def new_directory(path: str) -> Iterator[Path]:
    """Yield a staging directory whose content appears at `path`, with mode 0700, if the block succeeds.

    Raises CommandError unless `path` is new or an empty directory.
    """
    target = Path(os.path.realpath(path))
    written = []
    try:
        existed = target.exists()
        if not path or (existed and any(target.iterdir())):
            raise CommandError(f"cannot write to {path!r}: name a new or empty directory")
        # An existing directory is filled, not replaced: it may be a mount point or the working directory.
        staging = Path(tempfile.mkdtemp(".partial", ".import.", target if existed else target.parent))
        written.append(staging)
        yield staging
        if existed:
            target.chmod(0o700)
            for entry in list(staging.iterdir()):
                written.append(target / entry.name)
                entry.rename(written[-1])
            staging.rmdir()
        else:
            staging.rename(target)
        written.clear()
    except OSError as error:
        raise CommandError(f"cannot write to {path}: {error.strerror}") from None
    finally:
        for entry in written:
            if entry.is_dir():
                shutil.rmtree(entry)
            else:
                entry.unlink(missing_ok=True)


def write_file(path: Path, data: bytes) -> None:
    """Create a file that only its owner can read, and its directory."""
    path.parent.mkdir(0o700, exist_ok=True)
    mode = 0o700 if path.suffix == ".sh" else 0o600
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
