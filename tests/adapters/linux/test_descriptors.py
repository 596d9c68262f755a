"""A daemon started from a shell gets the same descriptor limit as under systemd."""

import subprocess
import sys

PROGRAM = """
import os, resource
from swarmpy.adapters.linux.descriptors import raise_nofile_limit
resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 2000))
raise_nofile_limit()
held = [os.open(os.devnull, os.O_RDONLY) for _ in range(1500)]
print(*resource.getrlimit(resource.RLIMIT_NOFILE))
"""


def test_soft_limit_is_raised_up_to_hard_limit() -> None:
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], text=True) == "2000 2000\n"
