"""A node as a provider delivers it: Debian 13 with systemd and sshd, but without Docker or swarmpy."""

import subprocess
from pathlib import Path

from tests.qemu import image
from tests.replication.cluster import Node
from tests.uml import machine

HOST_FILES = "/host"
"""Where the node can read the host's files."""
DISK_SIZE = "25G"


class DebianNode(Node):
    init = Path(__file__).with_name("debian_init.sh")
    memory = "2048M"

    def _create_disk(self, path: Path) -> None:
        original = image.ensure(print, image.DEBIAN_13).disk
        subprocess.run(["cp", "--sparse=always", original, path], check=True)
        resize = ["resize2fs", "-f", path, DISK_SIZE]
        subprocess.run(resize, env={"PATH": machine.PATH}, check=True, capture_output=True)

    def _has_booted(self) -> bool:
        return self.run("systemctl is-active multi-user.target") == "active\n"

    def save_journal(self) -> None:
        (self.directory / "journal.log").write_text(self.run("journalctl --no-pager -o short-precise"))
