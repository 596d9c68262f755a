"""Project conventions hold, and the CLI imports no heavy dependencies."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable, Iterator

import pytest

from tests import conventions

HEAVY_MODULES = (
    "asyncio",
    "aiohttp",
    "docker",
    "pyroute2",
    "pysyncobj",
    "msgspec",
    "msgpack",
    "cryptography",
)


@pytest.mark.parametrize("rule", conventions.RULES, ids=lambda rule: rule.__name__)
def test_convention(rule: Callable[[], Iterator[str]]) -> None:
    assert list(rule()) == []


def test_cli_imports_nothing_heavy() -> None:
    program = (
        "import sys\nfrom swarmpy.cli.main import main\n"
        "main(['service', 'ls', '--help'])\n"
        f"print([name for name in {HEAVY_MODULES!r} if name in sys.modules], file=sys.stderr)"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True, cwd=conventions.ROOT
    )
    assert done.stderr.strip() == "[]"
