"""ssh:// addresses: what is accepted, and that nothing else reaches ssh."""

import pytest

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.ssh.address import SshAddress, parse_address


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("ssh://m1", SshAddress("m1")),
        ("ssh://deploy@My_Alias.example:2222", SshAddress("My_Alias.example", "deploy", 2222)),
        ("ssh://ops@corp.example@192.0.2.1/run/a.sock", SshAddress("192.0.2.1", "ops@corp.example", 0, "/run/a.sock")),
        ("ssh://[2001:db8::1]:22", SshAddress("2001:db8::1", "", 22)),
        ("ssh://[fe80::1%eth0]", SshAddress("fe80::1%eth0")),
    ],
)  # fmt: skip
def test_valid_addresses_round_trip(text: str, expected: SshAddress) -> None:
    assert parse_address(text) == expected
    assert str(expected) == text


def test_a_trailing_slash_names_no_socket() -> None:
    assert parse_address("ssh://m1/") == SshAddress("m1")


@pytest.mark.parametrize(
    "rest",
    ["", "@m1", "u@", "-V", "-l@m1", "u@-V", "m1;true", "$(true)", "`true`@m1", "a b", "m1\n", "u'@m1", "m1:",
     "m1:0", "m1:65536", "m1:²", "m1:22\n", "::1", "[-V]", "[::1", "%h", "m1/a b", "m1/$HOME", "m1?x=1", "é"],
)  # fmt: skip
def test_invalid_addresses_are_refused(rest: str) -> None:
    with pytest.raises(CommandError, match="invalid ssh address"):
        parse_address(f"ssh://{rest}")


@pytest.mark.parametrize("password", ["hunter2", "hunter2/x"])
def test_a_password_is_refused_and_not_repeated(password: str) -> None:
    with pytest.raises(CommandError, match="cannot hold a password") as raised:
        parse_address(f"ssh://root:{password}@m1")
    assert "hunter2" not in raised.value.message
