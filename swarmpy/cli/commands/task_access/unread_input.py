"""Warns when `exec` has data on its standard input that the command will not get, because -i is missing."""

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
    """Return whether standard input is a file or a pipe with data in it, without reading any.

    A pipe alone does not count, because CI systems and ssh leave an empty pipe open.
    """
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
    """Warn once if standard input has data and -i was not given.

    The input is checked before the block and again after it, because a slow program may fill the pipe late.
    """
    is_settled = parsed.has("interactive")
    if not is_settled and _has_input():
        warn(WARNING)
        is_settled = True
    yield
    if not is_settled and _has_input():
        warn(WARNING)
