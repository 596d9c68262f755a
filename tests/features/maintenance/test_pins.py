"""Which nodes `node upgrade` takes although they run its version."""

import pytest

from swarmpy.features.maintenance.plan import pins
from swarmpy.features.maintenance.plan.order import Refusal

DIGEST = "0" * 64


def lock(python: str, openssl: str = "3.6.5") -> bytes:
    names = (f"openssl-{openssl}-h78_0", f"python-{python}-h6e_100_cp315", "python_abi-3.15-9_cp315")
    return "".join(f"x86_64 linux-64/{name}.conda {DIGEST}\n" for name in names).encode()


def report(python_lock: bytes, requirements: bytes = b"a==1", first: str = "") -> pins.Pins:
    return pins.from_report(
        f"{first}\n{pins.from_locks(python_lock, requirements).digest}  -\n{python_lock.decode()}"
    )


OURS = pins.from_locks(lock("3.15.10"), b"a==1")


@pytest.mark.parametrize(
    ("theirs", "expected"),
    [
        (report(lock("3.15.10")), ""),
        (report(lock("3.15.9")), "python 3.15.10 instead of 3.15.9"),
        (report(lock("3.15.10", "3.6.4")), "openssl 3.6.5 instead of 3.6.4"),
        (report(lock("3.15.10"), b"a==0"), "other pinned packages"),
        (report(lock("3.15.10"), first=pins.OTHER_SOURCE), "another source of Python"),
    ],
)
def test_the_difference_is_named(theirs, expected):
    assert pins.difference("w1", theirs, OURS) == expected


@pytest.mark.parametrize("newer", [lock("3.15.11"), lock("3.15.10", "3.6.6")])
def test_a_security_fix_is_not_undone(newer):
    with pytest.raises(Refusal, match=r"w1 has \w+ 3\.\d+\.\d+, but this CLI pins"):
        pins.difference("w1", report(newer), OURS)
