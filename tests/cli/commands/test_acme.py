"""The `--acme-*` flags of `init` and `swarm update`."""

import pytest

from swarmpy.pki import server_certs
from tests.cli.conftest import Run
from tests.cli.fake_swarm_daemon import FakeDaemon

PATH = "/swarmpy/v1/acme"


@pytest.mark.parametrize("command", [("swarm", "update"), ("init",)])
def test_the_settings_are_sent_in_one_request(daemon: FakeDaemon, swarmpy: Run, tmp_path, command) -> None:
    daemon.cluster.active = command != ("init",)
    root, _ = server_certs.create_ca("test", 2**60)
    (tmp_path / "ca.pem").write_text(root)
    flags = [
        "--acme-email=ops@example.test",
        "--acme-directory=https://ca.test/dir",
        "--acme-self-check=false",
    ]
    assert swarmpy(*command, *flags, f"--acme-ca-file={tmp_path}/ca.pem").code == 0
    assert [request["body"] for request in daemon.sent("POST", PATH)] == [
        {
            "Email": "ops@example.test",
            "Directory": "https://ca.test/dir",
            "CABundle": root,
            "SelfCheck": False,
        }
    ]
    assert not daemon.sent("POST", "/swarm/update")


def test_agreement_and_a_binding(daemon: FakeDaemon, swarmpy: Run, tmp_path) -> None:
    (tmp_path / "key").write_text("k" * 43 + "\r\n")
    flags = ("--acme-agree", "--acme-eab-kid=kid", f"--acme-eab-key-file={tmp_path}/key")
    assert swarmpy("swarm", "update", *flags).code == 0
    assert daemon.sent("POST", PATH)[0]["body"] == {"Agreed": True, "EABKeyID": "kid", "EABKey": "k" * 43}


def test_init_refuses_a_contact_that_lets_encrypt_would(daemon: FakeDaemon, swarmpy: Run) -> None:
    done = swarmpy("init", "--acme-email=ops@example.com")
    assert (done.code, "--acme-agree" in done.err, daemon.sent("POST", ".*")) == (1, True, [])


def test_none_removes_a_setting(daemon: FakeDaemon, swarmpy: Run) -> None:
    assert swarmpy("swarm", "update", "--acme-email=none", "--acme-ca-file=none").code == 0
    assert daemon.sent("POST", PATH)[0]["body"] == {"Email": "", "CABundle": ""}


@pytest.mark.parametrize(
    ("flag", "message"),
    [
        ("--acme-email=ops", "give one address"),
        ("--acme-eab-kid=kid", "two parts"),
        ("--acme-directory=", "is empty"),
        ("--acme-directory=http://ca.test/dir", "https://"),
        ("--acme-ca-file=/nonexistent.pem", "cannot read"),
        ("--acme-ca-file=/dev/null", "invalid ACME CA file"),
    ],
)
def test_a_bad_value_changes_nothing(daemon: FakeDaemon, swarmpy: Run, flag: str, message: str) -> None:
    for command in (("init",), ("swarm", "update", "--task-history-limit=3")):
        done = swarmpy(*command, flag)
        assert (done.code, message in done.err) == (1, True)
    assert not daemon.sent("POST", ".*")
