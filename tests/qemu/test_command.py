"""Error handling of `python -m tests.qemu`. The VM cases themselves are not part of this suite."""

from pathlib import Path

import pytest

from tests import debian
from tests.qemu import __main__ as command
from tests.qemu import image, machine
from tests.qemu.errors import MachineError


def test_image_build_failure_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The programs are installed, but there is no cached disk and no mirror to build one from."""
    monkeypatch.setattr(machine, "_NEEDED", ())
    monkeypatch.setattr(debian, "SOURCES", tmp_path)
    monkeypatch.setattr(image.os, "geteuid", lambda: 0)
    monkeypatch.setenv("SWARMPY_QEMU_CACHE", str(tmp_path / "none"))
    assert command.main([]) == 2
    said = capsys.readouterr().err
    assert "NO RESULTS: the VM cannot run." in said
    assert f"{tmp_path} names no Debian mirror" in said
    assert not (tmp_path / "none").exists()


@pytest.mark.ssh
def test_vm_exit_during_boot_is_reported(tmp_path: Path) -> None:
    """With an empty kernel and disk, the emulator exits immediately."""
    for name in ("disk", "kernel", "initrd", "key"):
        (tmp_path / name).write_bytes(b"")
    with pytest.raises(MachineError, match="the VM exited during boot"):  # noqa: SIM117
        with machine.running(image.Image(tmp_path)):
            pytest.fail("the VM booted")


def test_case_list_matches_files() -> None:
    assert [case for case in command.CASES if not (image.ROOT / case).is_file()] == []
    found = {f"tests/qemu/{item.name}" for item in (image.ROOT / "tests" / "qemu").glob("cases_*.py")}
    assert found <= set(command.CASES)


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("Types: deb\nURIs: http://mirror.example/debian\nSuites: x\n", "http://mirror.example/debian"),
        ("# deb http://old.example/debian x\ndeb [trusted=yes] http://a.example/debian/ x main\n", "http://a.example/debian"),
        ("deb http://a.example/other x main\n", None),
    ],
)  # fmt: skip
def test_mirror_comes_from_host_apt_sources(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str, found: str | None
) -> None:
    (tmp_path / "sources.list.d").mkdir()
    (tmp_path / "sources.list.d" / "own.sources").write_text(text)
    monkeypatch.setattr(debian, "SOURCES", tmp_path)
    if found:
        assert debian.mirror() == found
    else:
        with pytest.raises(debian.DownloadError, match="names no Debian mirror"):
            debian.mirror()
