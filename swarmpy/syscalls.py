"""Linux system calls that some builds of Python omit, made through the C library for every build.

conda-forge builds against old kernel headers, so its `os` and `signal` lack all of these. Each function
raises OSError, and each descriptor is closed on exec.
"""

import ctypes
import os

# Linux numbers every call that it added since 5.1 alike on x86-64 and ARM. glibc wraps these only from 2.36.
_PIDFD_SEND_SIGNAL = 424
_PIDFD_OPEN = 434
_PIDFD_GETFD = 438
_MFD_CLOEXEC = 1

_libc = ctypes.CDLL(None, use_errno=True)


def memfd_create(name: str) -> int:
    """Return the descriptor of a new file that exists only in memory."""
    return _checked(_libc.memfd_create(name.encode(), _MFD_CLOEXEC))


def pidfd_open(pid: int) -> int:
    """Return a descriptor that refers to the process, also after its ID is reused."""
    return _syscall(_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(process: int, signal: int) -> None:
    """Send a signal to the process that the descriptor refers to."""
    _syscall(_PIDFD_SEND_SIGNAL, process, signal, 0, 0)


def pidfd_getfd(process: int, descriptor: int) -> int:
    """Return a copy of one of the process's descriptors."""
    return _syscall(_PIDFD_GETFD, process, descriptor, 0)


def _syscall(*arguments: int) -> int:
    return _checked(_libc.syscall(*map(ctypes.c_long, arguments)))


def _checked(result: int) -> int:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
