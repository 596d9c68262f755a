"""The warning of `exec` about input that the command does not get, because -i is missing."""

import fcntl
import os
import stat
import termios
from collections.abc import Iterator
from contextlib import contextmanager

from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import ParsedArgs

STDIN = 0
WARNING = "Warning: standard input is not passed to the command: add -i before the service to pass it"


def _has_input() -> bool:
    """Return whether a file or a pipe has data, without reading any. CI and ssh leave an empty pipe open."""
    try:
        found = os.fstat(STDIN)
        if stat.S_ISREG(found.st_mode):
            return found.st_size > os.lseek(STDIN, 0, os.SEEK_CUR)
        is_stream = stat.S_ISFIFO(found.st_mode) or stat.S_ISSOCK(found.st_mode)
        return is_stream and any(fcntl.ioctl(STDIN, termios.FIONREAD, bytes(4)))
    except OSError:
        return False


@contextmanager
def warning_of_unread_input(parsed: ParsedArgs) -> Iterator[None]:
    """Warn before the block or, if a slow program has filled the pipe only meanwhile, after it."""
    is_settled = parsed.has("interactive")
    if not is_settled and _has_input():
        warn(WARNING)
        is_settled = True
    yield
    if not is_settled and _has_input():
        warn(WARNING)
