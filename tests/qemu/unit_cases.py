"""What test_unit.py runs inside its VM, where it calls the OOM killer. pytest would take a minute to start there."""

import asyncio
import subprocess
import sys
import time
from pathlib import Path

from swarmpy import syscalls
from swarmpy.adapters.linux import children, priority

SHOW = 'cat /proc/self/oom_score_adj "/sys/fs/cgroup$(cut -d: -f3 /proc/self/cgroup)/cpu.weight" "$1"; nice; echo "$2"'
EXPECTED = {
    children.ESSENTIAL: "-900 1000 -10",
    children.BRIEF: "0 1000 0",
    children.URGENT: "1000 1000 -10",
    children.BULK: "1000 100 0",
    children.BACKGROUND: "1000 10 10",
}


async def check_children() -> None:
    """Start a child of each kind from within the unit. buildx needs its descriptors and arguments unchanged."""
    priority.set_niceness(-10)
    secret = syscalls.memfd_create("secret")
    for kind, expected in EXPECTED.items():
        command = ("/bin/sh", "-c", SHOW, "sh", f"/proc/self/fd/{secret}", "${X}$$")
        child = await children.start(
            kind, *command, env={}, pass_fds=[secret], stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        output, _ = await child.communicate()
        assert output.decode().split() == [*expected.split(), "${X}$$"], (kind, output)


def check_daemon() -> None:
    """A killed process stops a unit with systemd's defaults, and not ours."""
    subprocess.run(["systemctl", "start", "swarmpy"], check=True)
    subprocess.run(["systemd-run", "--unit=plain", "-p", "StandardOutput=null", "sleep", "inf"], check=True)
    daemon = _show("swarmpy", "MainPID")
    assert _score(daemon) == -900
    for unit in ("swarmpy", "plain"):
        victim = subprocess.Popen(["sleep", "inf"])
        Path(f"/sys/fs/cgroup{_show(unit, 'ControlGroup')}/cgroup.procs").write_text(str(victim.pid))
        priority.set_oom_score(victim.pid, priority.KILLED_FIRST)
        Path("/proc/sysrq-trigger").write_text("f")  # filling the emulated memory would take minutes
        assert victim.wait() == -9
    while _show("plain", "Result") != "oom-kill":
        time.sleep(0.5)
    found = [_show("swarmpy", name) for name in ("MainPID", "ActiveState", "NRestarts")]
    assert found == [daemon, "active", "0"], found


def check_without_the_unit() -> None:
    """A process protects itself, and a program that an earlier one has started."""
    earlier = subprocess.Popen(["sleep", "999"])
    assert _score("self") == _score(earlier.pid) == 0
    priority.protect_self()
    priority.protect_running("sleep", "999")
    assert _score("self") == _score(earlier.pid) == -900


def _show(unit: str, name: str) -> str:
    return subprocess.check_output(["systemctl", "show", "-P", name, unit], text=True).strip()


def _score(pid: int | str) -> int:
    return int(Path(f"/proc/{pid}/oom_score_adj").read_text())


if __name__ == "__main__":
    assert Path("/run/units/cases.service").exists(), "this is not the VM of test_unit.py"
    if sys.argv[1] == "children":
        asyncio.run(check_children())
    else:
        check_daemon()
        check_without_the_unit()
    print(f"{sys.argv[1]}: passed")
