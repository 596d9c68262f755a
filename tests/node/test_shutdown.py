"""A daemon that ends: whether its machine does, too, and who is there meanwhile."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

from swarmpy import daemon, dns_standby
from swarmpy.daemon import is_host_shutting_down


@pytest.mark.parametrize(
    ("systemd", "level", "ends"),
    [
        ("echo stopping; exit 1", "echo run-level 5", True),
        ("echo running", "echo run-level 0", False),
        ("echo degraded; exit 1", "echo run-level 6", False),
        ("echo offline; exit 1", "echo run-level 6", True),
        ("echo offline; exit 1", "echo run-level 2", False),
        ("", 'test "$LC_ALL" = C && echo run-level 0 2026-01-01 || echo "niveau d\'exécution 0"', True),
        ("", "", False),
        ("exec sleep 60", "exit 1", False),
    ],
)
def test_the_machine_ends_where_its_init_says_so(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, systemd: str, level: str, ends: bool
) -> None:
    for name, script in (("systemctl", systemd), ("who", level)):
        if script:
            (tmp_path / name).write_text(f"#!/bin/sh\nPATH={os.defpath}\n{script}\n")
            (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("LC_ALL", "fr_FR.UTF-8")
    assert is_host_shutting_down() == ends


def test_who_answers_names_meanwhile_runs_nothing_from_where_the_daemon_was_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A folder `swarmpy` that anybody had put there ran as root."""
    (tmp_path / "swarmpy").mkdir()
    (tmp_path / "swarmpy" / "__init__.py").write_text("raise SystemExit(9)")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "state").mkdir()
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with ours, theirs:
        dns_standby.make_spawner(Path("state"))(theirs)  # it ends with this connection


def test_a_python_without_the_calls_that_it_needs_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.delattr(os, "memfd_create")
    assert daemon.main(["--state-dir", str(tmp_path / "state")]) == 1
    assert "built without memfd_create" in caplog.text
    assert not (tmp_path / "state").exists()
