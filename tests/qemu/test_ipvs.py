"""IPVS as nodes use it: with nftables, which marks its packets and keeps its half-closed connections alive.

User-mode Linux has no nftables for IP, so tests/uml covers IPVS only with iptables.
"""

import re

import pytest

from tests.qemu import stock_kernel

pytestmark = [pytest.mark.qemu, pytest.mark.full, pytest.mark.timeout(960)]


def test_half_closed_connections_are_kept() -> None:
    case = "tests/contracts/test_balancer.py::test_half_closed_connection_is_kept"
    output = stock_kernel.run_tests(case, {"SWARMPY_BALANCER": "ipvs-nftables"})
    assert re.search(r"^6 passed", output, re.MULTILINE), output


def test_dead_connections_are_aborted() -> None:
    case = "tests/contracts/test_balancer.py::test_dead_connections_are_aborted"
    output = stock_kernel.run_tests(case, {"SWARMPY_BALANCER": "ipvs-nftables"})
    assert re.search(r"^3 passed", output, re.MULTILINE), output
