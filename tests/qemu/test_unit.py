"""The unit's protection against a lack of memory, under the host's systemd in a VM. See unit_cases.py."""

import sys

import pytest

from tests.qemu import stock_kernel

pytestmark = [pytest.mark.qemu, pytest.mark.full, pytest.mark.timeout(960)]

BOOT = """
mount -t cgroup2 none /sys/fs/cgroup
mount -t tmpfs none /var/lib
mkdir -p /run/units/swarmpy.service.d
cp deploy/swarmpy.service /run/units
for name in sysinit basic; do echo '[Unit]' >/run/units/$name.target; done
cat >/run/units/swarmpy.service.d/test.conf <<END
[Service]
WorkingDirectory=$PWD
StandardOutput=append:/run/output
TimeoutStartSec=600
ExecStart=
ExecStart=$1 -m swarmpy daemon
ExecStartPost=$1 -m tests.qemu.unit_cases children
END
cat >/run/units/cases.service <<END
[Unit]
SuccessAction=exit-force
FailureAction=exit-force
[Service]
WorkingDirectory=$PWD
StandardOutput=append:/run/output
ExecStart=$1 -m tests.qemu.unit_cases daemon
END
# systemd sees none of the host's units.
container=other SYSTEMD_UNIT_PATH=/run/units SYSTEMD_GENERATOR_PATH=/run/none \\
    setsid unshare --pid --fork --mount-proc /lib/systemd/systemd --unit=cases.service
cat /run/output
"""


def test_the_daemon_is_protected_and_its_bulk_children_are_not() -> None:
    output = stock_kernel.run(
        ["sh", "-c", BOOT, "sh", sys.executable], {}, modules=("autofs4",), deadline=840
    )
    print(output)
    assert "children: passed" in output
    assert "daemon: passed" in output
