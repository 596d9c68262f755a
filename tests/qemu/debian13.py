"""Installs swarmpy on two bare Debian 13 machines, joins them, and upgrades and reboots them over ssh.

The manager starts with the last release. The worker has this version, and runs the commands as a user with sudo. This module runs
on the host, so that a step may reboot a machine. The steps build on each other and raise AssertionError.
"""

import re
import shlex
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from swarmpy import __version__
from tests.qemu.errors import MachineError
from tests.qemu.image import ROOT
from tests.qemu.machine import PROJECT_DIR, Machine
from tests.upgrade.release import COMMITS, LATEST

MANAGER_ADDRESS, WORKER_ADDRESS = "10.0.3.1", "10.0.3.2"
PREPARE = """set -e
hostnamectl hostname {name}
echo '127.0.1.1 {name}' >>/etc/hosts
printf '[Match]\\nName=eth1\\n[Network]\\nAddress={address}/24\\n' >/etc/systemd/network/20-eth1.network
networkctl reload
useradd --create-home --shell /bin/bash --password '*' admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
install -d -o admin -m 700 /home/admin/.ssh
"""
"""Names the machine, gives it an address on the link to the other one, and adds a user. All survive a reboot."""
LOAD_IMAGE = """/opt/swarmpy/releases/*/bin/python -c 'import sys; from swarmpy.lab import images, preflight
sys.stdout.buffer.write(images.build_archive(preflight.find_busybox()))' | docker load
"""
NODES = "swarmpy node ls --format '{{.Hostname}} {{.SwarmpyVersion}} {{.Status}} {{.Availability}}'"
MAINTAINED = [f"{name} {__version__} Ready Active" for name in ("m1", "w1")]
REQUEST = f"curl -s -m 30 -o /dev/null -w '%{{http_code}}' http://{MANAGER_ADDRESS}:8080/"
CONTAINERS = "docker ps -q | xargs docker inspect -f '{{.Id}} {{.State.StartedAt}}'"
DAEMONS_PYTHON = "readlink /proc/$(systemctl show -P MainPID swarmpy)/exe"
BOOT_ID = "cat /proc/sys/kernel/random/boot_id"
IN_DB = "docker exec $(docker ps -q -f name=db)"
NODE = f"swarmpy -H ssh://admin@{MANAGER_ADDRESS} node"
FLAGS = "--all --ssh-user admin --allow-downtime"


def install(manager: Machine, worker: Machine) -> None:
    """The installer brings the Engine and its CLI, which is a package of its own in Debian 13."""
    with tempfile.TemporaryDirectory() as place:
        subprocess.run(["git", "archive", "-o", f"{place}/old.tar", COMMITS[LATEST]], cwd=ROOT, check=True)
        manager.bring(Path(place), ["old.tar"])
    manager.run(f"cd {PROJECT_DIR} && tar -xf old.tar")
    with ThreadPoolExecutor() as pool:
        list(pool.map(_install, (manager, worker), ("m1", "w1"), (MANAGER_ADDRESS, WORKER_ADDRESS)))


def _install(vm: Machine, name: str, address: str) -> None:
    assert vm.run("cat /etc/debian_version").startswith("13.")
    assert not vm.run("command -v docker dockerd || true")
    vm.run(PREPARE.format(name=name, address=address))
    assert vm.follow(f"{PROJECT_DIR}/deploy/install.sh", deadline=1800) == 0, (
        f"the installer failed on {name}"
    )
    assert vm.run("docker info -f '{{.LiveRestoreEnabled}}'").strip() == "true"
    vm.run("docker buildx version && usermod -aG docker admin")


def join(manager: Machine, worker: Machine) -> None:
    # Emulated nodes stall for seconds and must not be marked down.
    manager.run(f"swarmpy init --advertise-addr {MANAGER_ADDRESS} --dispatcher-heartbeat 120s")
    token = manager.run("swarmpy join-token -q worker").strip()
    worker.run(f"swarmpy join --token {token} {MANAGER_ADDRESS}:2377")
    _await_output(manager, NODES, [f"m1 {LATEST} Ready Active", MAINTAINED[1]])


def serve(manager: Machine, worker: Machine) -> None:
    """A task on the worker answers at the manager's address, and one on the manager stores a row."""
    for vm in (manager, worker):
        vm.run(LOAD_IMAGE)
    create = "swarmpy service create -d --no-resolve-image --stop-grace-period 1s"
    manager.run(create, "--name web -p 8080:80 --constraint node.role==worker web:1")
    manager.run(create, "--name db --mount source=data,target=/data --constraint node.role==manager web:1")
    _await_output(manager, REQUEST, ["200"])
    _await_output(manager, f"{IN_DB} sh -c 'echo row | tee /data/table'", ["row"])


def limit_builds(_manager: Machine, worker: Machine) -> None:
    """BuildKit keeps to a build's limits under systemd and cgroup v2, also after systemd has reloaded."""
    cases = f"cd {PROJECT_DIR} && /opt/swarmpy/releases/*/bin/python -m tests.features.git.builder_cases"
    assert worker.follow(cases, deadline=900) == 0, "a case failed"


def authorize(manager: Machine, worker: Machine) -> None:
    """Root on the worker may log in as `admin` on both machines."""
    worker.run("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519")
    key = worker.run("cat .ssh/id_ed25519.pub")
    for vm, address in ((manager, MANAGER_ADDRESS), (worker, WORKER_ADDRESS)):
        vm.run("cat >/home/admin/.ssh/authorized_keys", text=key)
        worker.run(f"ssh -o StrictHostKeyChecking=accept-new admin@{address} true")


def upgrade(manager: Machine, worker: Machine) -> None:
    """The command restarts the manager that it talks to, but no container."""
    before = [vm.run(CONTAINERS) for vm in (manager, worker)]
    assert worker.follow(f"{NODE} upgrade {FLAGS}", deadline=1800) == 0, "the command failed"
    assert manager.run(NODES).splitlines() == MAINTAINED
    assert [vm.run(CONTAINERS) for vm in (manager, worker)] == before
    for vm in (manager, worker):
        assert re.fullmatch(r"/opt/swarmpy/releases/\w+/python/bin/python3\.15\n", vm.run(DAEMONS_PYTHON))


def reboot_if_required(manager: Machine, worker: Machine) -> None:
    """Only the manager gets a kernel, and the command outlasts its reboot."""
    before = [vm.run(BOOT_ID) for vm in (manager, worker)]
    patch = shlex.quote("[ $(uname -n) = w1 ] || run-parts --regex '^swarmpy$' /etc/kernel/postinst.d")
    command = f"{NODE} reboot {FLAGS} --if-required --run {patch} ssh://{MANAGER_ADDRESS}"
    assert worker.follow(command, deadline=1800) == 0, "the command failed"
    assert manager.run(BOOT_ID) != before[0]
    assert worker.run(BOOT_ID) == before[1]
    assert manager.run(NODES).splitlines() == MAINTAINED
    assert manager.run(IN_DB, "cat /data/table") == "row\n"
    _await_output(manager, REQUEST, ["200"])


def reboot_own_machine(manager: Machine, worker: Machine) -> None:
    """The reboot ends the command, and the node returns to service without it."""
    before = worker.run(BOOT_ID)
    worker.run("touch /run/reboot-required")
    worker.follow(f"{NODE} reboot {FLAGS} --if-required", deadline=1800)  # the session may end first
    _await_output(worker, f"[ $({BOOT_ID}) = {before.strip()} ] || echo rebooted", ["rebooted"])
    _await_output(manager, REQUEST, ["200"])
    _await_output(manager, NODES, MAINTAINED)


STEPS: Sequence[Callable[[Machine, Machine], None]] = (
    install,
    join,
    serve,
    limit_builds,
    authorize,
    upgrade,
    reboot_if_required,
    reboot_own_machine,
)


def check(manager: Machine, worker: Machine, tell: Callable[[str], None]) -> None:
    """Run the steps, and show the consoles and the daemons' logs if one fails."""
    for step in STEPS:
        tell(step.__name__)
        try:
            step(manager, worker)
        except (AssertionError, MachineError) as error:
            for vm in (manager, worker):
                tell(vm.console_tail())
                with suppress(MachineError):
                    tell(vm.run("journalctl -u swarmpy -n 40 --no-pager"))
            raise AssertionError(f"{step.__name__}: {error}") from None


def _await_output(vm: Machine, command: str, expected: list[str]) -> None:
    give_up = time.monotonic() + 300
    while True:
        try:
            lines = vm.run(command).splitlines()
        except MachineError as error:
            lines = [str(error)]
        if lines == expected:
            return
        assert time.monotonic() < give_up, f"`{command}` prints {lines}, not {expected}"
        time.sleep(2)
