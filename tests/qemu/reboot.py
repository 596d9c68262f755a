"""Reboots the VM, with the units that `swarmpy install` writes, and checks how a task was stopped.

It runs on the host, because nothing in the VM outlives the reboot. Raises AssertionError.
"""

import json
import shlex
import time
from collections.abc import Callable

from tests.qemu.machine import PROJECT_DIR, PYTHON, Machine

SYSTEMD_TIMEOUT, STOP_TIME = 30, 40
"""systemd's default stop timeout in the VM, and the longer time that the task takes to stop, in seconds."""
SETUP = f"""set -e
mkdir -p /var/log/journal /etc/systemd/system.conf.d /srv/data
journalctl --flush
printf '[Manager]\\nDefaultTimeoutStopSec={SYSTEMD_TIMEOUT}\\n' >/etc/systemd/system.conf.d/short.conf
echo {PROJECT_DIR} >/opt/venv/lib/python3.15/site-packages/project.pth
systemctl enable --now containerd.service docker.socket docker.service
{PYTHON} -m swarmpy install
{PYTHON} -c 'import sys; from swarmpy.lab import images, preflight
sys.stdout.buffer.write(images.build_archive(preflight.find_busybox()))' | docker load
"""
TASK = f"""
note() {{ echo "$1" >>/data/log; sync; }}
stop() {{
    note signal
    sleep {STOP_TIME}
    ip -o address show eth0 | grep -q 10.0.2.15 || note offline
    note stopped
    exit 3
}}
trap stop USR1
trap 'note SIGTERM' TERM
note serving
while :; do sleep 1000 & wait; done
"""
"""Logs its life to /srv/data/log, and whether the host's network went down before it had stopped."""


def check(vm: Machine, tell: Callable[[str], None]) -> None:
    """Restart the units, reboot, and reboot with the daemon stopped."""
    vm.run(SETUP, deadline=600)
    _swarmpy(vm, "init", "--advertise-addr", "10.0.2.15", "--dispatcher-heartbeat", "60s")
    _swarmpy(
        vm, "service", "create", "-d", "--no-resolve-image", "--name", "db", "--network", "host",
        "--stop-signal", "SIGUSR1", "--stop-grace-period", "2m", "--restart-max-attempts", "1",
        "--mount", "type=bind,source=/srv/data,target=/data", "web:1", "sh", "-c", TASK,
    )  # fmt: skip
    _expect_log(vm, "serving")

    tell("restarting the units")
    vm.run("systemctl restart swarmpy-shutdown && systemctl restart docker && systemctl stop swarmpy")
    _swarmpy(vm, "install")
    _expect_log(vm, "serving")

    tell("rebooting")
    vm.run(": >/srv/data/log")
    _reboot(vm, tell)
    _expect_log(vm, "signal", "stopped", "serving")
    assert json.loads(_swarmpy(vm, "info", "--format", "json"))["Swarm"]["SwarmpyBalancer"] == "ipvs"

    tell("rebooting with the daemon stopped")
    vm.run(": >/srv/data/log && systemctl stop swarmpy")
    _reboot(vm, tell)
    _expect_log(vm, "signal", "stopped", "serving")
    assert "Failed" not in _swarmpy(vm, "service", "ps", "db")


def _swarmpy(vm: Machine, *words: str) -> str:
    return vm.run(shlex.join([PYTHON, "-m", "swarmpy", *words]))


def _reboot(vm: Machine, tell: Callable[[str], None]) -> None:
    vm.reboot()
    tell(vm.run("journalctl -b -1 -u 'swarmpy*' -u docker -u containerd -u 'docker-*' -n 40 | cut -c 8-170"))


def _expect_log(vm: Machine, *expected: str) -> None:
    """Wait until a task serves, and compare the log."""
    give_up = time.monotonic() + 300
    while (
        "serving" not in (log := vm.run("cat /srv/data/log || true").split()) and time.monotonic() < give_up
    ):
        time.sleep(2)
    assert log == list(expected), f"the task's log is {log}, not {list(expected)}"
