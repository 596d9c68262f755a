"""Adapter errors state their real cause."""

from pathlib import Path

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.wire.errors import dial_error
from swarmpy.ports import NetworkError


def test_error_without_text_is_named_by_its_type() -> None:
    assert str(dial_error("m1:2377", EOFError(), 1)) == "the connection to m1:2377 failed: EOFError"


def test_unmounted_namespace_is_not_blamed_on_privileges(tmp_path: Path) -> None:
    (tmp_path / "ns").touch()
    with pytest.raises(NetworkError, match=r"Invalid argument; it is no longer a mounted network namespace$"):
        run_in_netns(str(tmp_path / "ns"), lambda: None)
