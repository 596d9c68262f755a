"""The contract of ports.Tunnels with the kernel's WireGuard, which a development kernel may lack."""

import re

import pytest

from tests.qemu import stock_kernel

pytestmark = [pytest.mark.qemu, pytest.mark.full, pytest.mark.timeout(960)]


def test_kernel_backend_keeps_the_contract() -> None:
    output = stock_kernel.run_tests(
        "tests/contracts/test_wireguard_tunnels.py", {"SWARMPY_WIREGUARD": "kernel"}
    )
    assert re.search(r"^\d+ passed", output, re.MULTILINE), output
