"""Lab nodes as installed machines: each has sshd, a private /opt, and a thread that plays its systemd."""

import shutil
import signal
import sys
import threading
from pathlib import Path

from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from swarmpy.lab.errors import LabError
from tests import lab_installs
from tests.cli.ssh.server import Ssh, write_script
from tests.e2e.cluster import Cluster, wait_until

SYSTEMCTL = """
case "$1" in
cat) echo ExecStart=dockerd ;;
is-system-running) echo running ;;
reboot)
    if rm {folder}/inhibited 2>/dev/null; then echo Operation inhibited by APT >&2; exit 1; fi
    touch {folder}/reboot ;;
restart)
    touch {folder}/restart
    while [ -e {folder}/restart ]; do sleep 0.1; done
    [ ! -e {folder}/failed ] ;;
esac
"""


class Machines:
    """`release` is the command prefix of the version that is installed at first."""

    def __init__(self, cluster: Cluster, folder: Path, release: tuple[str, ...]) -> None:
        self.cluster = cluster
        self.folder = folder
        self.release = release
        self.ssh = Ssh(folder / "ssh")
        self.events: list[str] = []
        self._stop = threading.Event()
        if release:  # only an upgrade needs them
            lab_installs.fetch(folder)
        program = f"{' '.join(release)} {sys.executable} -m swarmpy"
        for node in cluster.lab.members:
            own, etc = folder / node.name, cluster.lab.node_dir(node) / "etc"
            write_script(own / "bin/systemctl", SYSTEMCTL.format(folder=own))
            write_script(own / "bin/swarmpy", f'exec {program} "$@"')
            write_script(own / "bin/modprobe", "true")
            write_script(own / "bin/apt-get", "echo 'a lab node shares /usr with its host' >&2; false")
            shutil.copy(shutil.which("docker"), own / "bin")
            (own / "opt").mkdir()
            if release:
                (own / "opt/python-source").write_text(f"PYTHON_CHANNEL={folder}/conda\n")
            (etc / "pip.conf").unlink(missing_ok=True)
            (etc / "pip.conf").write_text(
                f"[global]\nno-index = true\nfind-links = {folder}/wheels\n[install]\ncompile = false\n"
            )
            (etc / "systemd/system").mkdir(parents=True, exist_ok=True)
            self.unit(node).write_text(f"ExecStart={program} daemon\n")
            self._mount(node)
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def close(self) -> None:
        self._stop.set()
        self._thread.join()

    def is_idle(self) -> bool:
        return not any(self.folder.glob("*/reboot"))

    def unit(self, node) -> Path:
        return self.cluster.lab.node_dir(node) / "etc/systemd/system/swarmpy.service"

    def _mount(self, node) -> None:
        own = self.folder / node.name
        script = f"{lab_installs.mount_opt(own / 'opt')}; mount --bind {own}/bin /usr/local/bin; mkdir -p /run/systemd/system"
        labs.run_on_node(self.cluster.lab, node.name, ["sh", "-ec", script]).check_returncode()
        self.ssh.add_host(node.address, enter=labs.node_command(self.cluster.lab, node, []), setup="")

    def _serve(self) -> None:
        while not self._stop.wait(0.1):
            for node in self.cluster.lab.members:
                for verb, act in (("restart", self.restart), ("reboot", self._reboot)):
                    if (request := self.folder / node.name / verb).exists():
                        self.events.append(f"{verb} {node.name}")
                        try:
                            act(node)
                        finally:
                            request.unlink()

    def end_daemon(self, node, signum: signal.Signals) -> None:
        lab = self.cluster.lab
        if nodes.find_program(lab, node, "daemon"):
            nodes.signal_program(lab, node, "daemon", signum)
            wait_until(lambda: not nodes.find_program(lab, node, "daemon"), 90, "the daemon has exited")

    def _start_daemon(self, node) -> None:
        lab, failed = self.cluster.lab, self.folder / node.name / "failed"
        command = self.unit(node).read_text().partition("ExecStart=")[2].splitlines()[0]
        failed.unlink(missing_ok=True)
        try:
            words = ["env", "-u", "PYTHONPATH", "sh", "-c", f"exec {command}"]
            nodes.start_program(lab, node, "daemon", words, nodes.swarmpy_socket(lab, node))
        except LabError:
            failed.touch()

    def restart(self, node) -> None:
        self.end_daemon(node, signal.SIGTERM)
        self._start_daemon(node)

    def _reboot(self, node) -> None:
        self.end_daemon(node, signal.SIGPWR)
        labs.kill(self.cluster.lab, node, "node")
        labs.start(self.cluster.lab, node, "node")  # the lab was made without a cluster, so no daemon starts
        self._mount(node)
        self._start_daemon(node)
