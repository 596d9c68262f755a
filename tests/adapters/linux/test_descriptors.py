"""A daemon that is begun from a shell may have as many descriptors as one of the unit file."""

from __future__ import annotations

import subprocess
import sys

PROGRAM = """
import os, resource
from swarmpy.adapters.linux.descriptors import allow_many
resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 2000))
allow_many()
held = [os.open(os.devnull, os.O_RDONLY) for _ in range(1500)]
print(*resource.getrlimit(resource.RLIMIT_NOFILE))
"""


def test_the_limit_is_raised_up_to_the_administrators() -> None:
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], text=True) == "2000 2000\n"
