"""By which of the loopback's addresses a node finds what it publishes, on the kernel's own rules."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.root

PROGRAM = """
import socket, subprocess, sys
from swarmpy.adapters.nftables.mesh_rules import Pair, host_whole

def run(*words, **more):
    subprocess.run(words, check=True, **more)

run("ip", "link", "set", "lo", "up")
run("ip", "address", "add", "172.30.0.2/32", "dev", "lo")
rules = host_whole([("tcp", 8080, "")], Pair("172.30.0.1", "172.30.0.2"))
run("nft", "-f", "-", input=rules, text=True)
with socket.create_server(("172.30.0.2", 8080)):
    socket.create_connection((sys.argv[1], 8080), 5).close()
"""
"""In a network namespace of its own."""


@pytest.mark.parametrize(
    ("address", "there"), [("127.0.0.1", True), ("127.0.1.1", True), ("127.0.0.53", False)]
)
def test_a_published_port_at_the_loopback(address: str, there: bool) -> None:
    """127.0.1.1 is what a machine's own name stands for in /etc/hosts of Debian and Ubuntu; systemd-resolved
    is at 127.0.0.53."""
    command = ["unshare", "--net", sys.executable, "-c", PROGRAM, address]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode == 0) is there, done.stderr
    assert there or "refused" in done.stderr
