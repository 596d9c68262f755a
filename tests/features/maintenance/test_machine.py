"""The steps on one machine: what the user sees of them, and what they do with its real programs."""

import io
import os
import signal
import subprocess
import sys
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.ssh.address import SshAddress
from swarmpy.features.maintenance.cli import marks, reboot
from swarmpy.features.maintenance.cli.interrupts import Interrupts
from swarmpy.features.maintenance.cli.machine import Machine
from swarmpy.features.maintenance.plan.cluster import Node
from swarmpy.features.maintenance.plan.order import Refusal
from swarmpy.features.maintenance.plan.resume import Request
from tests.cli.ssh.server import PRIVATE_RUN, Ssh
from tests.e2e.cluster import wait_until
from tests.host.packages import Packages


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """A machine whose /run, /boot and /var/lib are its own."""
    ssh = Ssh(tmp_path / "ssh")
    ssh.add_host("w1", setup=f"{PRIVATE_RUN}; mount -t tmpfs tmpfs /boot; mount -t tmpfs tmpfs /var/lib")
    monkeypatch.setenv("PATH", ssh.path)
    with closing(Machine("w1", SshAddress("w1"))) as made:
        yield made


def marked(machine, command):
    request = Request(frozenset({"w1"}), command)
    marks.write({"w1": machine}, SimpleNamespace(new={"w1"}, due={"w1"}), request.run)
    return request


def test_a_step_reaches_a_pipe_at_once(monkeypatch):
    pipe = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(pipe))
    Machine("w1", None).say("Rebooting")
    assert pipe.getvalue() == b"w1: Rebooting\n"


@pytest.mark.ssh
def test_the_command_is_repeated_only_until_it_has_succeeded(machine):
    request = marked(machine, "echo ran >>/run/log; [ $(wc -l </run/log) = 2 ] || exit 7")
    with pytest.raises(CommandError, match="exit status 7"):
        reboot.run_command(machine, request)
    for _ in range(2):
        reboot.run_command(machine, request)
    assert machine.run("cat", ["cat", "/run/log"]) == "ran\nran"


@pytest.mark.ssh
def test_a_daemon_that_a_step_starts_does_not_keep_the_machine_busy(machine):
    pid = machine.run_step("it", ["sh", "-c", "sleep 60 >/dev/null 2>&1 & echo $!"])
    machine.await_idle(0)
    assert machine.shell().run(["kill", pid]).status == 0


@pytest.mark.root
@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGHUP])
def test_the_terminals_signals_do_not_end_a_step_on_this_machine(tmp_path, signum):
    step = f"cd {tmp_path}; touch started; until [ -e go ]; do sleep 0.05; done; seq 100000 && touch ended"
    code = f"""from {Machine.__module__} import Machine
machine = Machine("", None)
try: machine.run_step("", ["sh", "-c", {step!r}])
finally: machine.close()"""
    private = ["unshare", "--mount", "sh", "-ec", f'{PRIVATE_RUN}; exec env --default-signal "$@"', "sh"]
    with subprocess.Popen([*private, sys.executable, "-c", code], process_group=0) as process:
        wait_until((tmp_path / "started").exists, 60, "the step runs")
        os.killpg(process.pid, signum)
    (tmp_path / "go").touch()
    wait_until((tmp_path / "ended").exists, 60, "the step has run to its end")


def test_only_the_first_signal_interrupts_and_it_waits_for_a_deferred_block():
    steps = []

    def work():
        with interrupts.deferred():
            for number in range(2):
                signal.raise_signal(signal.SIGTERM)
                steps.append(number)

    with ExitStack() as stack:
        interrupts = Interrupts(stack)
        with pytest.raises(KeyboardInterrupt):
            work()
        with pytest.raises(KeyboardInterrupt):
            signal.raise_signal(signal.SIGINT)
    assert steps == [0, 1]


@pytest.mark.ssh
@pytest.mark.apt
@pytest.mark.parametrize(
    ("options", "content"), [("", "edited"), ("-o DPkg::Options::=--force-confnew", "2")]
)
def test_an_upgrade_asks_nothing_about_edited_configuration_files(machine, tmp_path, options, content):
    packages, files = Packages(tmp_path), ("etc/one", "etc/two")
    packages.install(packages.publish("app", files=files))
    packages.publish("app", "2", files=files)
    for name in files:
        (packages.root / name).write_text("edited")
    apt = packages.bin / "apt-get"
    reboot.run_command(
        machine, marked(machine, f"{apt} update && {apt} -y upgrade --with-new-pkgs {options}")
    )
    assert packages.installed() == {"app": "2"}
    assert {(packages.root / name).read_text() for name in files} == {content}


@pytest.mark.ssh
def test_a_node_with_a_replicated_volume_does_not_boot_a_kernel_without_drbd(machine, monkeypatch):
    script = reboot.kernels.NEWEST_WITHOUT_DRBD.replace("/lib/modules", "/run/modules")
    monkeypatch.setattr(reboot.kernels, "NEWEST_WITHOUT_DRBD", script)

    def install(release, module):
        index = f"mkdir -p /run/modules/$0; echo kernel/{module}.ko.zst: >/run/modules/$0/modules.dep"
        machine.run("it", ["sh", "-ec", f"touch /boot/vmlinuz /boot/vmlinuz-$0; {index}", release])

    def check(holder):
        rows = [{"name": "data", "node": {"id": holder}, "replica": {"role": "secondary"}}]
        run = SimpleNamespace(machines={"w1": machine}, api=SimpleNamespace(volumes=lambda: rows))
        reboot._require_drbd(run, Node("w1", "w1"))

    check("w1")  # its kernel comes from elsewhere
    install("6.8.0-99-generic", "drbd")
    install("6.8.0-100-generic", "vxlan")
    check("w2")
    with pytest.raises(Refusal, match=r"linux-modules-extra-6\.8\.0-100-generic linux-image-extra-virtual"):
        check("w1")
    install("6.8.0-100-generic", "drbd")
    check("w1")
