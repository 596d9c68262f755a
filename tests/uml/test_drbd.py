"""The contract of `Replicas` on the kernel's DRBD, in User-mode Linux."""

import pytest

from tests.uml import machine

pytestmark = [pytest.mark.uml, pytest.mark.drbd, pytest.mark.timeout(900)]

CONTRACT = "tests/contracts/test_replicas.py"
FAILOVER = f"{CONTRACT}::test_failover_keeps_confirmed_writes_and_confirms_no_other"
FLUSH = "tests/uml/drbd_cases.py::test_no_flush_hangs_after_a_freeze[1]"


def run(*selection: str) -> str:
    done = machine.run(
        machine.pytest_command(*selection),
        environment={"SWARMPY_DRBD": "real"},
        modules=("drbd", "loop", "iptable_filter"),
        deadline=800,
    )
    assert done.status == 0, done.output
    return done.output


def test_failover():
    assert "2 passed" in run(FAILOVER, FLUSH)


@pytest.mark.full
def test_whole_contract():
    assert "skipped" not in run(
        CONTRACT, "tests/uml/drbd_cases.py", "--deselect", FAILOVER, "--deselect", FLUSH
    )
