"""Lab errors: one line on stderr, exit status 1, and nothing created."""

import subprocess
import sys
from pathlib import Path

import pytest

from swarmpy.lab import layout
from swarmpy.lab.layout import Lab

pytestmark = [pytest.mark.lab, pytest.mark.timeout(120)]
LAB_AS_NOBODY = """
import locale, os, sys
from swarmpy.lab.main import main
os.setgroups([])
os.setgid(65534)
os.setuid(65534)
sys.exit(main(sys.argv[1:]))
"""
"""Imports first, because only their owner may be able to read the clone and its Python."""


def lab(*words: str, program: tuple[str, ...] = ("-m", "swarmpy", "lab")) -> subprocess.CompletedProcess[str]:
    line = [sys.executable, *program, *words]
    return subprocess.run(line, capture_output=True, text=True, check=False)


def test_invalid_commands_are_rejected(pair: Lab) -> None:
    table = [
        (["up", "--name", pair.name], f"lab {pair.name} already exists"),
        (["up", "--name", "Bad_Name"], "invalid lab name"),
        (["up", "--name", "void", "--managers", "0"], "a lab must have 1 to 49 managers, not 0"),
        (["down", "--name", "a.."], "invalid lab name"),
        (["down", "--name", "nowhere"], "lab nowhere not found"),
        (["status", "--name", "nowhere"], "lab nowhere not found"),
        (["kill", "zz", "--name", pair.name], "has no node 'zz'"),
        (["kill", "r1", "--what", "engine", "--name", pair.name], "it has no engine"),
        (["kill", "m1", "--what", "daemon", "--name", pair.name], "the daemon of node m1 is not running"),
        (["start", "m1", "--name", pair.name], "is already running"),
        (["partition", "m1", "--from", "m1", "--name", pair.name], "cannot partition a node from itself"),
        (["exec", "--name", pair.name, "m1"], "no command given"),
        (["exec", "m1", "--name", pair.name, "--", "true"], "must come before the node name"),
    ]
    names = [other.name for other in layout.list_labs() if other.name in (pair.name, "void", "nowhere")]
    for words, message in table:
        done = lab(*words)
        assert (done.returncode, words) == (1, words)
        assert done.stderr.startswith("swarmpy lab: "), done.stderr
        assert message in done.stderr
        assert (done.stdout, done.stderr.count("\n")) == ("", 1)
    assert names == [pair.name]
    assert not layout.lab_dir("void").exists()


def test_ipvs_is_checked_before_creating_anything(pair: Lab) -> None:
    """Without IPVS in the kernel that error comes first. With it, the next validation error appears."""
    done = lab("up", "--name", "void", "--balancer", "ipvs", "--managers", "0")
    there = Path("/proc/net/ip_vs").exists()
    message = (
        "a lab must have 1 to 49 managers, not 0"
        if there
        else "cannot use --balancer ipvs: the kernel has no IPVS"
    )
    assert message in done.stderr
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1)
    assert not layout.lab_dir("void").exists()
    other = lab("up", "--name", "void", "--balancer", "chance")
    assert "invalid choice: 'chance'" in other.stderr


@pytest.mark.parametrize("verb", ["up", "down", "status"])
def test_non_root_user_gets_sudo_hint(pair: Lab, verb: str) -> None:
    done = lab(verb, "--name", pair.name, program=("-c", LAB_AS_NOBODY))
    assert done.returncode == 1
    assert "sudo" in done.stderr
    assert (done.stdout, done.stderr.count("\n")) == ("", 1)
