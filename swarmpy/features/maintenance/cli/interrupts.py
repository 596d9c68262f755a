"""Signal handling: SIGTERM and SIGHUP act like Ctrl-C, and none of them cuts a cleanup short."""

import os
import signal
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from types import FrameType


class Interrupts:
    """Raises KeyboardInterrupt for the first signal, until `stack` is closed.

    After that only Ctrl-C does, because a closed terminal sends SIGHUP twice. A signal that was ignored, as
    under nohup, stays so.
    """

    def __init__(self, stack: ExitStack) -> None:
        self._has_arrived = False
        self._is_deferring = False
        for signum in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(signum) is not signal.SIG_IGN:
                stack.callback(signal.signal, signum, signal.signal(signum, self._handle))

    @contextmanager
    def deferred(self) -> Iterator[None]:
        """Let the block finish before the first signal takes effect."""
        self._is_deferring = True
        try:
            yield
        finally:
            self._is_deferring = False
        if self._has_arrived:
            raise KeyboardInterrupt

    def _handle(self, signum: int, _frame: FrameType | None) -> None:
        is_first = not self._has_arrived
        self._has_arrived = True
        if signum == signal.SIGHUP:
            _leave_terminal()
        if is_first and self._is_deferring:
            with suppress(OSError):  # not print(), which the signal may have interrupted
                os.write(2, b"Finishing this step first. Ctrl-C stops at once.\n")
        elif is_first or signum == signal.SIGINT:
            raise KeyboardInterrupt


def _leave_terminal() -> None:
    """Discard the output for a terminal, since writing to one that has hung up fails."""
    with suppress(OSError), open(os.devnull, "wb") as devnull:
        for descriptor in (1, 2):
            if stat.S_ISCHR(os.fstat(descriptor).st_mode):
                os.dup2(devnull.fileno(), descriptor)
