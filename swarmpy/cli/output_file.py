"""Atomic writing of the archives and backups that commands produce."""

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO

from swarmpy.cli.parser.definitions import CommandError


@contextmanager
def open_output(path: str) -> Iterator[BinaryIO]:
    """Open `path`, or stdout for "-". A regular file has mode 0600, and gets its name only once it is
    complete and on disk.
    """
    if path == "-":
        if sys.stdout.isatty():
            raise CommandError("cannot write an archive to a terminal: redirect stdout, or name a file")
        yield sys.stdout.buffer
        return
    if os.path.exists(path) and not os.path.isfile(path):  # a device or a pipe
        with open(path, "wb") as special:
            yield special
        return
    directory, name = os.path.split(os.path.realpath(path))
    partial = ""
    try:
        descriptor, partial = tempfile.mkstemp(".partial", f".{name}.", directory)
        with open(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fsync(descriptor)
        os.replace(partial, os.path.join(directory, name))
        _sync_directory(directory)
    except OSError as error:
        raise CommandError(f"cannot write {path}: {error.strerror}") from None
    finally:
        with suppress(FileNotFoundError):
            os.unlink(partial)


def _sync_directory(directory: str) -> None:
    """Make a rename durable, where the directory is readable and its file system supports that."""
    with suppress(OSError):
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
