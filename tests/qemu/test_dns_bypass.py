"""The rules that bypass the Engine's resolver, on Debian's kernel, which loads their modules on demand."""

import re

import pytest

from tests.qemu import stock_kernel

pytestmark = [pytest.mark.qemu, pytest.mark.full, pytest.mark.timeout(960)]


def test_stock_kernel_keeps_the_contract() -> None:
    output = stock_kernel.run_tests("tests/contracts/test_dns_bypass.py", {})
    assert re.search(r"^\d+ passed", output, re.MULTILINE), output
