"""A real git server over SSH, and a working copy that pushes to its one repository."""

import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.cluster import wait_until


class Project:
    """`origin` is the bare repository, and `work` a working copy of it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.origin = folder / "origin.git"
        self.work = folder / "work"
        self.authorized_keys = folder / "authorized_keys"
        self.lfs_login = folder / "lfs_login"
        self.work.mkdir(parents=True)
        self.authorized_keys.touch()
        self.git("init", "-q", "--bare", "-b", "main", str(self.origin))
        self.git("init", "-q", "-b", "main")

    def git(self, *args: str) -> str:
        identity = ["-c", "user.name=Test Author", "-c", "user.email=author@example.com"]
        environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
        return subprocess.check_output(
            ["git", *identity, *args], cwd=self.work, env=environment, text=True
        ).strip()

    def push(self, subject: str, files: dict[str, str] | None = None, branch: str = "main") -> str:
        """Write the files, commit everything, push it as `branch`, and return the commit."""
        for name, text in (files or {}).items():
            (self.work / name).parent.mkdir(parents=True, exist_ok=True)
            (self.work / name).write_text(text)
        self.git("add", "-A")
        self.git("commit", "-q", "--allow-empty", "-m", subject)
        self.git("push", "-q", "-f", str(self.origin), f"HEAD:refs/heads/{branch}")
        return self.git("rev-parse", "HEAD")

    def delete(self, branch: str) -> None:
        self.git("push", "-q", str(self.origin), f":refs/heads/{branch}")

    @contextmanager
    def served(self, address: str, port: int, enter: Sequence[str] = ()) -> Iterator[str]:
        """Run sshd, in a lab node with the command prefix `enter`, and yield the repository's URL.

        It has a mount namespace with its own users, and runs nothing but git-upload-pack. For
        git-lfs-authenticate, it prints the file `lfs_login`.
        """
        folder = self.folder
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "host_key"], check=True)
        (folder / "passwd").write_text("git:*:0:0::/:/bin/sh\nsshd:*:100:65534::/run/sshd:/bin/false\n")
        (folder / "sshd_config").write_text(
            f"ListenAddress {address}:{port}\nHostKey {folder}/host_key\nPidFile none\nStrictModes no\n"
            f"AuthorizedKeysFile {self.authorized_keys}\nUsePAM no\nPasswordAuthentication no\n"
            "KbdInteractiveAuthentication no\nPermitUserRC no\nDisableForwarding yes\n"
            f"ForceCommand case $SSH_ORIGINAL_COMMAND in git-lfs-authenticate*) cat {self.lfs_login};; "
            f"git-lfs*) exit 127;; *) git-upload-pack {self.origin};; esac\n"
        )
        log = folder / "sshd.log"
        script = (
            f"mount -t tmpfs -o mode=755 tmpfs /run && mkdir /run/sshd && mount --bind {folder}/passwd /etc/passwd && "
            f"exec {shutil.which('sshd') or '/usr/sbin/sshd'} -D -f {folder}/sshd_config -E {log}"
        )
        with subprocess.Popen(
            [*enter, "unshare", "--mount", "sh", "-c", script], stdin=subprocess.DEVNULL
        ) as server:
            try:
                wait_until(lambda: log.exists() and "listening" in log.read_text(), 20, "sshd listens")
                yield f"ssh://git@{address}:{port}/shop.git"
            finally:
                server.terminate()
