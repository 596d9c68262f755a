"""The root shell of `node add`, through a real ssh server and a real sudo."""

import getpass
import random
import subprocess
import sys
from pathlib import Path

import pytest

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.cli.ssh.shell import root_shell
from swarmpy.client.ssh.address import SshAddress
from tests.cli.ssh.server import PRIVATE_RUN, Ssh, write_script
from tests.e2e.cluster import wait_until
from tests.plugins.prerequisites import missing_programs

pytestmark = pytest.mark.ssh
MANAGER = SshAddress("manager")
PASSWORD = "it's $(a) secret"


def sudo_host(ssh: Ssh, rule: str) -> SshAddress:
    """Return the address of the user dev on a host whose sudoers has `rule`."""
    if reason := missing_programs(sudo="sudo", openssl="openssl"):
        pytest.skip(reason)
    sudoers = ssh.folder / "sudoers"
    sudoers.write_text(
        f"Defaults !fqdn, !syslog, lecture=never, !mail_no_user, timestamp_timeout=0\n{rule}\n"
    )
    sudoers.chmod(0o440)
    host = ssh.add_host("bare", setup=f"{PRIVATE_RUN}\nmount --bind {sudoers} /etc/sudoers")
    hashed = subprocess.check_output(["openssl", "passwd", "-6", PASSWORD], text=True).strip()
    (host / "shadow").write_text(f"root:*:::::::\ndev:{hashed}:::::::\n")
    return SshAddress("bare", "dev")


def type_passwords(monkeypatch: pytest.MonkeyPatch, *passwords: str) -> None:
    typed = iter(passwords)
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr(getpass, "getpass", lambda _prompt: next(typed))


def test_arguments_and_secrets_stay_text(ssh: Ssh) -> None:
    with root_shell(MANAGER) as shell:
        assert shell.run(["printf", "%s", "a'b; $(exit) `x`"]) == (0, "a'b; $(exit) `x`")
        assert shell.run(["sh", "-c", "cat >&2; exit 7"], secret=PASSWORD) == (7, "[redacted]")
        assert shell.run(["wc", "-c"], secret=PASSWORD).output == str(len(PASSWORD) + 1)
    assert ssh.logins("manager") == 1


def test_uploads_arrive_whole_and_are_removed(ssh: Ssh) -> None:
    files = {"a b": random.Random(1).randbytes(1_000_000), "script": b"exit 1\n"}
    with root_shell(MANAGER) as shell:
        directory = Path(shell.upload(files))
        assert {path.name: path.read_bytes() for path in directory.iterdir()} == files
    wait_until(lambda: not directory.exists(), 30, "the directory is removed")


def test_a_failed_upload_is_not_run_as_commands(ssh: Ssh, tmp_path: Path) -> None:
    with pytest.raises(CommandError, match="ended early"), root_shell(MANAGER) as shell:
        shell.upload({"no/such/directory": f"touch {tmp_path}/ran\n".encode()})
    assert not (tmp_path / "ran").exists()


def test_an_interrupted_command_finishes_and_nothing_is_left(ssh: Ssh, tmp_path: Path) -> None:
    script = (
        f"echo started; until [ -e {tmp_path}/go ]; do sleep 0.05; done; seq 100000 && touch {tmp_path}/done"
    )

    def interrupt(_line: str) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt), root_shell(MANAGER) as shell:  # noqa: PT012  needs the shell
        directory = Path(shell.upload({}))
        shell.run(["sh", "-c", script], on_line=interrupt)
    (tmp_path / "go").touch()
    wait_until(lambda: (tmp_path / "done").exists() and not ssh.processes(), 30, "the command finishes")
    assert not directory.exists()


def test_a_failed_login_is_named(ssh: Ssh) -> None:
    ssh.known_hosts.write_text("")
    with pytest.raises(CommandError, match="ssh could not connect or log in"), root_shell(MANAGER):
        pass


def test_an_account_without_bash_is_named(ssh: Ssh) -> None:
    write_script(ssh.folder / "manager/bin/bash", "exec not-installed")
    with pytest.raises(CommandError, match="could not run bash"), root_shell(MANAGER):
        pass


def test_sudo_without_a_password(ssh: Ssh) -> None:
    with root_shell(sudo_host(ssh, "dev ALL=(ALL) NOPASSWD: ALL")) as shell:
        assert shell.run(["id", "-u"]) == (0, "0")


def test_a_password_needs_a_terminal(ssh: Ssh) -> None:
    address = sudo_host(ssh, "dev ALL=(ALL) ALL")
    with pytest.raises(CommandError, match="sudo needs a password for user dev"), root_shell(address):
        pass


@pytest.mark.slow
def test_a_wrong_password_is_asked_for_again(
    ssh: Ssh, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    address = sudo_host(ssh, "dev ALL=(ALL) ALL")
    type_passwords(monkeypatch, "wrong", PASSWORD)
    with root_shell(address) as shell:
        assert shell.run(["id", "-u"]) == (0, "0")
    assert capfd.readouterr() == ("", "Sorry, try again.\n")


def test_a_user_outside_sudoers_is_asked_once(ssh: Ssh, monkeypatch: pytest.MonkeyPatch) -> None:
    address = sudo_host(ssh, "root ALL=(ALL) ALL")
    type_passwords(monkeypatch, PASSWORD)
    with pytest.raises(CommandError, match="user dev cannot become root"), root_shell(address):
        pass
