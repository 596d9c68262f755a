"""Local address lookup on the real kernel."""

from __future__ import annotations

import pytest

from swarmpy.adapters.linux.interfaces import has_address, source_address_for


@pytest.mark.parametrize(
    ("address", "own"), [("127.0.0.1", True), ("192.0.2.1", False), ("::1", True), ("2001:db8::1", False)]
)
def test_has_address(address: str, own: bool) -> None:
    assert has_address(address) is own


@pytest.mark.parametrize(("host", "own"), [("127.0.0.9", "127.0.0.1"), ("::1", "::1"), ("no such name", "")])
def test_source_address_for(host: str, own: str) -> None:
    assert source_address_for(host) == own
