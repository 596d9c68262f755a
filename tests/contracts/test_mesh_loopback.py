"""The loopback addresses on which a node serves published ports, on the real kernel."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.root

PROGRAM = """
import socket, subprocess, sys
from swarmpy.adapters.nftables.mesh_rules import VethPair, render_host_full

def run(*words, **more):
    subprocess.run(words, check=True, **more)

run("ip", "link", "set", "lo", "up")
run("ip", "address", "add", "172.30.0.2/32", "dev", "lo")
rules = render_host_full([("tcp", 8080, "")], VethPair("172.30.0.1", "172.30.0.2"))
run("nft", "-f", "-", input=rules, text=True)
with socket.create_server(("172.30.0.2", 8080)):
    socket.create_connection((sys.argv[1], 8080), 5).close()
"""
"""Runs in its own network namespace."""


@pytest.mark.parametrize(
    ("address", "there"), [("127.0.0.1", True), ("127.0.1.1", True), ("127.0.0.53", False)]
)
def test_published_port_on_loopback(address: str, there: bool) -> None:
    """Debian and Ubuntu map the hostname to 127.0.1.1 in /etc/hosts. systemd-resolved uses 127.0.0.53."""
    command = ["unshare", "--net", sys.executable, "-c", PROGRAM, address]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode == 0) is there, done.stderr
    assert there or "refused" in done.stderr
