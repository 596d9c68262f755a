"""A real OpenSSH client and server for tests, with all keys and configuration in one temporary directory.

ssh starts `sshd -i` as its ProxyCommand, so nothing listens on a port. The server runs in a mount namespace
with its own /etc/passwd, where root's home is in that directory too.
"""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
SWARMPY = f'PYTHONPATH={shlex.quote(str(ROOT))} exec {shlex.quote(sys.executable)} -m swarmpy "$@"'
PRIVATE_RUN = "mount -t tmpfs -o mode=755 tmpfs /run"


def write_script(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


class Ssh:
    """The client's configuration, and a server for each call of `add_host`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        folder.mkdir()
        for key in ("host_key", "user_key"):
            subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / key], check=True)
        self.known_hosts = folder / "known_hosts"
        self.known_hosts.write_text(f"* {(folder / 'host_key.pub').read_text()}")
        self.config = folder / "config"
        self.config.write_text(
            f"IdentityFile {folder}/user_key\nIdentitiesOnly yes\nIdentityAgent none\nUpdateHostKeys no\n"
            f"UserKnownHostsFile {self.known_hosts}\nGlobalKnownHostsFile /dev/null\nStrictHostKeyChecking yes\n"
            f"KexAlgorithms curve25519-sha256\nProxyCommand {folder}/%h/connect\n"
        )
        write_script(folder / "bin/ssh", f'exec {shutil.which("ssh")} -F {self.config} "$@"')
        self.path = f"{folder}/bin:{os.environ['PATH']}"
        """A PATH on which ssh reads this configuration instead of the user's."""

    def add_host(self, name: str, *, enter: Sequence[str] = (), setup: str = PRIVATE_RUN) -> Path:
        """Add a host and return its directory, whose `bin` is first on its PATH.

        `enter` is a command prefix that enters a lab node. `setup` runs in the server's mount namespace.
        """
        host = self.folder / name
        write_script(host / "bin/swarmpy", SWARMPY)
        (host / "passwd").write_text(
            f"root:*:0:0::{host}:/bin/sh\nsshd:*:100:65534::/run/sshd:/bin/false\ndev:x:1000:1000::/:/bin/sh\n"
        )
        (host / "shadow").write_text("root:*:::::::\ndev:*:::::::\n")
        (host / "group").write_text("root:x:0:\ndocker:x:999:\ndev:x:1000:\n")
        (host / "sshd_config").write_text(
            f"HostKey {self.folder}/host_key\nAuthorizedKeysFile /run/authorized_keys\nStrictModes no\n"
            "UsePAM no\nPasswordAuthentication no\nKbdInteractiveAuthentication no\nPermitUserRC no\n"
            "DisableForwarding yes\nMaxSessions 1\n"
            f"SetEnv PATH={host}/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin\n"
        )
        write_script(
            host / "sshd",
            f"set -e\n{setup}\nmkdir -p /run/sshd\ninstall -m 644 {self.folder}/user_key.pub /run/authorized_keys\n"
            f"mount --bind {host}/shadow /etc/shadow\n"
            f"mount --bind {host}/passwd /etc/passwd\nmount --bind {host}/group /etc/group\n"
            f"exec {shutil.which('sshd')} -i -f {host}/sshd_config -E {host}/log",
        )
        write_script(host / "connect", f"exec {shlex.join(enter)} unshare --mount {host}/sshd")
        return host

    def logins(self, name: str) -> int:
        log = self.folder / name / "log"
        return log.read_text().count("Accepted publickey") if log.exists() else 0

    def processes(self) -> list[str]:
        """Return the command lines of the clients, servers and remote commands that are running."""
        found = []
        for entry in Path("/proc").glob("[0-9]*"):
            try:
                command, environment = (entry / "cmdline").read_bytes(), (entry / "environ").read_bytes()
            except OSError:
                continue
            if entry.name != str(os.getpid()) and bytes(self.folder) in command + environment:
                found.append(command.replace(b"\0", b" ").decode(errors="replace"))
        return found
