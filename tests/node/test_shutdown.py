"""Daemon shutdown and startup: host shutdown detection, the standby DNS server, and the Python check."""

import os
import socket
from pathlib import Path

import pytest

from swarmpy import dns_standby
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
def test_host_shutdown_is_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, systemd: str, level: str, ends: bool
) -> None:
    for name, script in (("systemctl", systemd), ("who", level)):
        if script:
            (tmp_path / name).write_text(f"#!/bin/sh\nPATH={os.defpath}\n{script}\n")
            (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("LC_ALL", "fr_FR.UTF-8")
    assert is_host_shutting_down() == ends


def test_standby_dns_does_not_import_from_daemon_cwd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a `swarmpy` directory that any user put there would run as root."""
    (tmp_path / "swarmpy").mkdir()
    (tmp_path / "swarmpy" / "__init__.py").write_text("raise SystemExit(9)")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "state").mkdir()
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with ours, theirs:
        dns_standby.make_spawner(Path("state"))(theirs)  # it exits when this connection closes
