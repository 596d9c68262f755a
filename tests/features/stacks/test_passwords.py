"""A database's changed password is a risk until it is confirmed or reverted."""

import pytest

from swarmpy.features.stacks.plan import passwords
from swarmpy.model.commands import ConfirmPassword, UpdateService
from swarmpy.plan.problem_types import Facts
from tests.features.stacks.harness import StackHarness, file, service


def deploy(h, password, volume="s_data", target="/var/lib/postgresql/data"):
    """A password in bytes is given as a secret."""
    mounts = [{"Type": "volume", "Source": volume, "Target": target}]
    container = {"Env": [f"POSTGRES_PASSWORD={password}"]}
    files = ()
    if isinstance(password, bytes):
        secrets = [{"SecretName": "key", "File": {"Name": "key"}}]
        container = {"Env": ["POSTGRES_PASSWORD_FILE=/run/secrets/key"], "Secrets": secrets}
        files = (file("secret", "key", password),)
    h.deploy(service("db", mounts=mounts, container=container), files=files)


def risks(h):
    return list(passwords.risks(Facts(h.now, h.now, h.state, None, frozenset(), {})))


@pytest.mark.parametrize(
    ("values", "is_risk"),
    [
        (["a", "b", "b"], True),
        (["a", "b", "c", "b"], True),
        (["a", "b", "c", "a"], False),
        (["", "a"], False),
        (["a", b"a\n"], False),
        (["a", b"b"], True),
        ([b"a", b"b"], True),
        ([b"a", b"b", b"a"], False),
    ],
)
def test_which_changes_are_a_risk(values, is_risk):
    h = StackHarness()
    for value in values:
        deploy(h, value)
    assert len(risks(h)) == is_risk


def test_a_confirmation_holds_for_one_value():
    h = StackHarness()
    deploy(h, "hidden1")
    deploy(h, "hidden2")
    [risk] = risks(h)
    assert "'swarmpy service confirm-password db'" in risk.fix
    assert "hidden" not in repr((risk, h.state.services[risk.subject].initial_passwords))
    h.submit(ConfirmPassword(service=risk.subject))
    deploy(h, "hidden2")
    assert risks(h) == []
    h.submit(
        UpdateService(
            service=risk.subject, version=0, spec=h.state.services[risk.subject].spec, rollback="previous"
        )
    )
    assert len(risks(h)) == 1


def test_a_client_with_the_same_variable_has_no_risk():
    h = StackHarness()
    deploy(h, "a", target="/uploads")
    deploy(h, "b", target="/uploads")
    assert risks(h) == []
