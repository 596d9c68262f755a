"""The project's Vagrantfile, driven as a user would, in a copy of the working tree."""

import json
import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from tests.cli.ssh.server import write_script
from tests.vagrant.box import ROOT

ADDRESSES = {"m1": "192.168.56.11", "w1": "192.168.56.21", "w2": "192.168.56.22"}
BARE = {"b1": "192.168.56.101", "b2": "192.168.56.102", "b3": "192.168.56.103"}
"""The VMs that have neither Docker nor swarmpy at first."""
HOST = "192.168.56.1"
OLD_KERNEL = "w1"
"""The VM that boots Debian 11's kernel."""
NAT_GATEWAY = "10.0.2.1"
HEARTBEAT_SECONDS = 120
"""An emulated VM takes a minute to restart its daemon."""
# Under emulation, reading another clock stops all CPUs, and translated code is reused only at the same address.
KERNEL_ARGUMENTS = (
    "root=/dev/vda rw console=ttyS0 quiet net.ifnames=0 mitigations=off tsc=reliable clocksource=tsc "
    "rcupdate.rcu_expedited=1 norandmaps nokaslr cryptomgr.notests apparmor=0"
)
USER_VAGRANTFILE = """
# What a user's ~/.vagrant.d/Vagrantfile would say of their own libvirt. The box has no boot loader.
Vagrant.configure("2") do |config|
  config.ssh.connect_timeout = 120
  config.vm.graceful_halt_timeout = 300
  {machines}.each do |name, suffix|
    next if name.start_with?("b") && !ENV["SWARMPY_BARE"]

    config.vm.define name do |machine|
      machine.vm.provider "libvirt" do |libvirt|
        libvirt.driver = "{driver}"
        libvirt.kernel = "{box}/kernel#{{suffix}}"
        libvirt.initrd = "{box}/initrd#{{suffix}}"
        libvirt.cmd_line = "{arguments}"
        libvirt.disk_driver cache: "unsafe"
        libvirt.graphics_type = "none"
        libvirt.random model: "random"
        libvirt.management_network_address = "10.0.2.0/24" # VirtualBox's NAT network
        if libvirt.driver == "qemu"
          libvirt.cpu_mode = "custom"
          libvirt.cpu_model = "Westmere" # emulating AVX is slower than doing without
        end
      end
    end
  end
end
"""


class VagrantLab:
    """One manager and two workers, or three bare machines."""

    def __init__(self, scratch: Path, box: Path, driver: str) -> None:
        self.tree, home = scratch / "swarmpy", scratch / "home"
        self._machines = ADDRESSES
        self._ssh_config = scratch / "ssh-config"
        self._started = time.monotonic()
        self._environment = os.environ | {
            "VAGRANT_HOME": str(home),
            "VAGRANT_CHECKPOINT_DISABLE": "1",
            "SWARMPY_BOX": "swarmpy-test",
            "SWARMPY_MANAGERS": "1",
            "SWARMPY_WORKERS": "2",
            "SWARMPY_HEARTBEAT": str(HEARTBEAT_SECONDS),
        }
        shutil.copytree(ROOT, self.tree, ignore=shutil.ignore_patterns(".*", "__pycache__", "tests", "docs"))
        home.mkdir()
        machines = json.dumps([[name, "-5.10" if name == OLD_KERNEL else ""] for name in (*ADDRESSES, *BARE)])
        (home / "Vagrantfile").write_text(
            USER_VAGRANTFILE.format(machines=machines, driver=driver, box=box, arguments=KERNEL_ARGUMENTS)
        )
        self.vagrant("box", "add", "--name", "swarmpy-test", str(box / "debian.box"))

    def vagrant(self, *words: str) -> str:
        """Run vagrant, streaming and returning its output. Asserts that it succeeds."""
        return self._stream(["vagrant", *words], self.tree, {})

    def _stream(self, command: list[str], directory: Path, environment: dict[str, str]) -> str:
        print(f"\n$ {shlex.join(command)}", flush=True)
        lines = []
        with subprocess.Popen(
            command, cwd=directory, env=self._environment | environment, text=True, errors="replace",
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        ) as process:  # fmt: skip
            for line in process.stdout:
                if line.strip() and "Progress: " not in line:
                    lines.append(line)
                    print(f"[{time.monotonic() - self._started:5.0f} s] {line}", end="", flush=True)
        assert process.returncode == 0, f"{shlex.join(command)} exited with {process.returncode}"
        return "".join(lines)

    def up(self, *words: str) -> str:
        """Run a command such as `vagrant up` that may change addresses and keys, then refresh the ssh
        config.
        """
        output = self.vagrant(*words)
        shown = subprocess.run(
            ["vagrant", "ssh-config", *self._machines],
            cwd=self.tree,
            env=self._environment,
            capture_output=True,
            text=True,
            check=True,
        )
        self._ssh_config.write_text(shown.stdout)
        return output

    def up_bare_machines(self) -> None:
        self._environment["SWARMPY_BARE"] = str(len(BARE))
        self._machines = BARE
        self.up("up", "--provider=libvirt", "--no-destroy-on-error", *BARE)

    def swarmpy(self, *words: str) -> str:
        """Run the host's swarmpy, with the VMs as hosts of ssh. Streams and returns its output."""
        wrapper = self._ssh_config.with_name("bin") / "ssh"
        write_script(wrapper, f'exec {shutil.which("ssh")} -F {self._ssh_config} "$@"')
        path = {"PATH": f"{wrapper.parent}:{os.environ['PATH']}"}
        return self._stream([sys.executable, "-m", "swarmpy", *words], ROOT, path)

    def follow(self, machine: str, command: str) -> str:
        """Run a long shell command as user vagrant, streaming and returning all its output."""
        return self._stream(["ssh", "-F", str(self._ssh_config), machine, command], ROOT, {})

    def upload(self, machine: str, *paths: Path) -> None:
        """Copy files and directories into the home of user vagrant."""
        ssh = f"ssh -F {self._ssh_config}"
        subprocess.run(["rsync", "-rlp", "--exclude=.*", "-e", ssh, *paths, f"{machine}:"], check=True)

    def reboot(self, machine: str) -> None:
        """Run `reboot` in a VM, and wait until it can be logged in to again."""
        boot_id = "cat /proc/sys/kernel/random/boot_id"
        before = self.ssh(machine, boot_id)
        self.ssh(machine, "sudo reboot", check=False)
        until(lambda: self.ssh(machine, boot_id, check=False) not in ("", before), f"{machine} is back", 900)

    def ssh(self, machine: str, command: str, *, check: bool = True) -> str:
        """Run a shell command as user vagrant and return its stdout. Plain ssh is seconds faster than
        `vagrant ssh`.
        """
        done = subprocess.run(
            ["ssh", "-F", self._ssh_config, "-o", "ConnectTimeout=120", machine, command],
            stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=900, check=False,
        )  # fmt: skip
        assert not check or done.returncode == 0, f"{machine}: {command}\n{done.stdout}{done.stderr}"
        return done.stdout.strip()


def until(condition: Callable[[], object], what: str, seconds: float = 600) -> None:
    """Poll `condition` slowly, because each poll takes CPU from the emulated VMs."""
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"not within {seconds:g} s: {what}"
        time.sleep(3)
