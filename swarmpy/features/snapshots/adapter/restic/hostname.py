"""Runs a program under another host name: `hostname.py NAME PROGRAM [ARG...]`.

restic writes the host name into its locks. Without the privilege for a UTS namespace, the name stays the
host's. This is a script that imports only the standard library, so that it starts quickly.
"""

import ctypes
import os
import sys

_CLONE_NEWUTS = 0x04000000


def main(name: str, *command: str) -> None:
    """Replace this process with the command."""
    libc = ctypes.CDLL(None)
    if not libc.unshare(_CLONE_NEWUTS):
        libc.sethostname(name.encode(), len(name))
    os.execv(command[0], command)  # noqa: S606  a fixed program


if __name__ == "__main__":
    main(*sys.argv[1:])
