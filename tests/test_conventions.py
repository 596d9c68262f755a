"""Project conventions hold, and the CLI imports no heavy dependencies."""

import subprocess
import sys

import pytest

from tests import conventions, plain_statements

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


@pytest.mark.parametrize("folder", conventions.RULES)
def test_conventions_hold(folder: str) -> None:
    assert list(conventions.violations(folder)) == []


@pytest.mark.parametrize(
    "source",
    [
        "text = 's' * (count > 1)",
        "grants = [grant] * mode.endswith('shared')",
        "word = ('no', 'yes')[count > 0]",
        "for item in items if wanted else (): pass",
        "names = [item for item in (items if wanted else ())]",
        "sign = '-' if n < 0 else '+' if n else ''",
        "if a if wanted else b: pass",
        "(first if wanted else second).append(item)",
        "(first if wanted else second)(item)",
        "if reported != (reported := log.encode()): pass",
        "while (size := size + 1) < limit: pass",
        "check(state := read())",
        "name = node.name if (node := find()) else ''",
    ],
)
def test_a_dense_expression_is_reported(source: str) -> None:
    assert len(list(plain_statements.violations(source))) == 1


def test_a_release_is_told_from_other_numbers() -> None:
    releases = ["# as in 0.8.0.", "0.10.0's nodes", "Version 0.1 stored it"]
    others = ["10.0.1.0/24", "0.1.0.0", "sleep(0.5)", "version 0.3.17", "keepalived 2.3.0"]
    assert list(conventions.named_releases("\n".join(releases + others))) == [1, 2, 3]


@pytest.mark.parametrize(
    "source",
    [
        "padding = ' ' * (width or 1)",
        "name = node.name if node else ''",
        "if (node := find()) is not None and node.ready: pass",
        "while data := read(): pass",
        "if any(node.ready for key in keys if (node := find(key))): pass",
    ],
)
def test_an_ordinary_expression_is_allowed(source: str) -> None:
    assert list(plain_statements.violations(source)) == []


@pytest.mark.parametrize(
    "source",
    [
        "from tests.plan.test_levels import first, second",
        "from tests.plan.test_levels import *",
        "from tests.plan import harness, test_levels as levels",
        "import tests.plan.test_levels",
        "from .test_levels import first",
        "from . import test_levels",
        "from ..plan.test_levels import first",
        "def later(): import os, tests.plan.test_levels as levels",
    ],
)
def test_an_import_of_a_test_module_is_reported(source: str) -> None:
    assert list(conventions.imported_test_modules(source, "tests.plan")) == [(1, "tests.plan.test_levels")]


@pytest.mark.parametrize(
    "source",
    [
        "from tests.plan.harness import spec",
        "from . import harness",
        "from aiohttp import test_utils",
        "from aiohttp.test_utils import TestServer",
    ],
)
def test_an_import_of_a_support_module_is_allowed(source: str) -> None:
    assert list(conventions.imported_test_modules(source, "tests.plan")) == []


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
