"""Which directories `lab up --engine-dir` accepts. tests/e2e/test_debian13.py runs a lab from one."""

from pathlib import Path

import pytest

from swarmpy.lab import engines
from swarmpy.lab.errors import LabError


def install(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


@pytest.mark.parametrize("program", ["dockerd", "bin/dockerd", "usr/bin/dockerd", "usr/sbin/dockerd"])
def test_archives_prefixes_and_packages_are_accepted(tmp_path: Path, program: str) -> None:
    install(tmp_path / program, "#!/bin/sh\necho Docker version 99\n")
    assert engines.check(tmp_path, ["/run"]) == "Docker version 99"


def test_a_directory_that_nodes_could_not_use_is_refused(tmp_path: Path) -> None:
    install(tmp_path / "new/dockerd", "#!/bin/sh\necho 'GLIBC_2.99\nnot found' >&2; exit 1\n")
    install(tmp_path / "foreign/dockerd", "\x7fELF")
    install(tmp_path / "a:b/dockerd", "#!/bin/sh\n")
    install(tmp_path / "hidden/engine/dockerd", "#!/bin/sh\n")
    for name, reason in {
        "absent": "not a directory",
        "new/dockerd": "not a directory",
        "hidden": "nodes have their own",
        "hidden/engine": "nodes have their own",
        "a:b": "colon",
        ".": "no dockerd",
        "new": "GLIBC_2.99 not found; use a build for this machine",
        "foreign": "Exec format error",
    }.items():
        with pytest.raises(LabError, match=f"^cannot use --engine-dir .*{reason}"):
            engines.check(tmp_path / name, [str(tmp_path / "hidden")])
