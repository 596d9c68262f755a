"""The distribution's needrestart, which tools/setup.sh unpacks. Installed, it would restart the host's services."""

import shlex
import sys
from pathlib import Path

UNPACKED = Path(sys.prefix) / "needrestart"


def command() -> str:
    """Return the shell command that runs it."""
    return shlex.join(["perl", f"-I{UNPACKED}/usr/share/perl5", f"{UNPACKED}/usr/sbin/needrestart"])
