"""`make test-vagrant`: build a box, then run the cases against a private libvirtd.

libvirtd, its VMs and pytest run in their own network, mount and PID namespaces, so they have no outside
connectivity and do not outlive the command. Arguments are passed to pytest.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from tests import debian
from tests.vagrant import box

CASES = [f"tests/vagrant/cases_{name}.py" for name in ("lab", "production", "maintenance")]
KVM_SECONDS = 15


def main(arguments: list[str]) -> int:
    if os.geteuid() != 0:
        print("make test-vagrant needs root, to build a box and to run libvirtd", file=sys.stderr)
        return 2
    try:
        directory = box.ensure()
    except (debian.DownloadError, subprocess.CalledProcessError) as error:
        print(f"The box could not be built: {error}", file=sys.stderr)
        return 2
    driver = "kvm" if kvm_works(directory / "kernel") else "qemu"
    print("Using KVM" if driver == "kvm" else "KVM does not work here: the machines are emulated", flush=True)
    with tempfile.TemporaryDirectory(prefix="swarmpy-vagrant-", dir="/var/tmp") as scratch:
        isolated = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        libvirt = ["bash", Path(__file__).with_name("libvirt.sh"), scratch, driver]
        pytest = [sys.executable, "-m", "pytest", "-p", "no:randomly", "-x", "-v", "-s", "--durations=0"]
        settings = {"LAB_SCRATCH": scratch, "LAB_BOX": str(directory), "LAB_DRIVER": driver}
        command = [*isolated, *libvirt, *pytest, *arguments, *CASES]
        return subprocess.run(command, cwd=box.ROOT, env=os.environ | settings, check=False).returncode


def kvm_works(kernel: Path) -> bool:
    """Return whether a kernel boots under KVM. In some VMs /dev/kvm exists but guests hang."""
    qemu = ["qemu-system-x86_64", "-accel", "kvm", "-nodefaults", "-display", "none", "-no-reboot"]
    try:  # without a root file system it panics, which ends QEMU
        boot = subprocess.run(
            [*qemu, "-kernel", kernel, "-append", "panic=-1"],
            capture_output=True,
            timeout=KVM_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return False
    return boot.returncode == 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
