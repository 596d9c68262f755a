"""Runs `make` as on a fresh installation of another Debian release, in a temporary root. Needs root.

python -m tests.debian_root SUITE WORD...         for example: trixie test-quick
python -m tests.debian_root SUITE -- COMMAND...   another command than `make`, such as .ci/run

The root has a copy of the working tree, and installs what it needs itself. It shares this machine's kernel and network.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from tests import debian

ROOT = Path(__file__).resolve().parent.parent
PROJECT_DIR = "srv/swarmpy"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
PACKAGES = "make,git,ca-certificates"
NETWORK_SETTINGS = (
    "/etc/hosts",
    "/etc/resolv.conf",
    "/etc/pip.conf",
    "/etc/ssl/certs/ca-certificates.crt",
    "/usr/local/share/ca-certificates",
)
"""What the root needs to download packages as this machine does."""
ISOLATED = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "--propagation", "private")
"""No mount or process outlives the command, so removing the root removes nothing else."""
# Not chroot: a process that enters a mount namespace, as runc does, would leave it. The shell stays to reap orphans.
# /var/lock is a link to /run/lock. While that is missing, dpkg refuses packages that contain /var/lock, as drbd-utils does.
ENTER = f"""set -e
mount --bind "$0" "$0"
cd "$0"
mount -t proc proc proc
mount --rbind /sys sys
mount --rbind /dev dev
mount -t tmpfs -o mode=755 tmpfs run
mkdir -m 1777 run/lock
pivot_root . mnt
umount --lazy /mnt
cd /{PROJECT_DIR}
"$@" || exit
"""


def make(suite: str, words: Sequence[str]) -> int:
    """Return the exit status of `make WORDS` in a new root of `suite`. Raises DownloadError."""
    return run_in_new_root(suite, ["make", *words])


def run_in_new_root(suite: str, command: Sequence[str]) -> int:
    """Return the exit status of a command in a new root of `suite`. Raises DownloadError."""
    with tempfile.TemporaryDirectory(prefix="swarmpy-root-", dir="/var/tmp") as place:
        root = Path(place, "root")
        bootstrap(suite, root)
        copy_project(root / PROJECT_DIR)
        return run(root, command)


def bootstrap(suite: str, root: Path) -> None:
    """Install a minimal system in `root`. Raises DownloadError."""
    subprocess.run([ROOT / "tools/setup.sh", "debootstrap"], check=True)
    print(f"Installing Debian {suite} in {root}", flush=True)
    command = ["debootstrap", "--variant=minbase", f"--include={PACKAGES}", suite, root]
    with suppress(debian.DownloadError):  # Ubuntu names no Debian mirror, and debootstrap has a default
        command.append(debian.mirror())
    done = subprocess.run(
        [*ISOLATED, *command], env=_environment(), capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise debian.DownloadError(f"debootstrap failed: {(done.stdout + done.stderr).strip()[-2000:]}")
    for path in map(Path, NETWORK_SETTINGS):
        copy = root / path.relative_to("/")
        if path.is_dir():
            shutil.copytree(path, copy, dirs_exist_ok=True)
        elif path.exists():
            copy.unlink(missing_ok=True)  # an absolute link would lead out of the root
            shutil.copy(path, copy)
    if micromamba := shutil.which("micromamba"):
        shutil.copy(micromamba, root / "usr/local/bin")


def copy_project(target: Path, source: Path = ROOT) -> None:
    """Copy the working tree without ignored files, and the history, from which the upgrade tests build releases."""
    subprocess.run(["git", "clone", "--quiet", "--no-local", "--no-checkout", source, target], check=True)
    subprocess.run(["git", "read-tree", "HEAD"], cwd=target, check=True)
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, cwd=source, text=True).split("\0")[:-1]:
        if os.path.lexists(source / name):
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(source / name, target / name, follow_symlinks=False)


def run(root: Path, command: Sequence[str]) -> int:
    """Run a command in the root's copy of the project, and return its exit status."""
    words = [*ISOLATED, "bash", "-c", ENTER, root, *command]
    return subprocess.run(words, env=_environment(), check=False).returncode


def _environment() -> dict[str, str]:
    # The variables of an outer make would override those of the inner one.
    ours = ("MAKE", "MFLAGS", "PYTHON", "VIRTUAL_ENV", "TMPDIR", "EXTRAS", "TESTFLAGS")
    kept = {name: value for name, value in os.environ.items() if not name.startswith(ours)}
    return kept | {"PATH": PATH, "HOME": "/root", "LANG": "C.UTF-8", "LC_ALL": "C.UTF-8"}


def main(arguments: list[str]) -> int:
    if len(arguments) < 2 or arguments[1:] == ["--"] or os.geteuid() != 0:
        print(__doc__, file=sys.stderr)
        return 2
    try:
        if arguments[1] == "--":
            return run_in_new_root(arguments[0], arguments[2:])
        return make(arguments[0], arguments[1:])
    except debian.DownloadError as error:
        print(f"Debian {arguments[0]} could not be installed: {error}", file=sys.stderr)
        return 2


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
