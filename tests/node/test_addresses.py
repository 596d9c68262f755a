"""Resolution of the listen and advertise addresses, including after an address change."""

import subprocess
import sys

import pytest

from swarmpy.model.errors import InvalidArgument
from swarmpy.node.addresses import resolve_advertise, resolve_after_move, resolve_data_path, resolve_listen
from swarmpy.node.dependencies import Interface

ALL_INTERFACES = (
    Interface("br-up", "192.0.2.1"),
    Interface("docker0", "172.17.0.1"),
    Interface("eth0", "192.0.2.2"),
)


def test_engine_like_interface_can_be_named_but_is_not_detected() -> None:
    """An uplink bridge may have a name like those of the Engine's bridges."""
    assert resolve_advertise("br-up", ("0.0.0.0", 2377), lambda: ALL_INTERFACES) == ("192.0.2.1", 2377)
    assert resolve_listen("br-up:2400", lambda: ALL_INTERFACES) == ("192.0.2.1", 2400)
    assert resolve_data_path("br-up", lambda: ALL_INTERFACES) == "192.0.2.1"
    assert resolve_advertise("", ("0.0.0.0", 2377), lambda: ALL_INTERFACES) == ("192.0.2.2", 2377)


@pytest.mark.root
def test_all_host_interfaces_are_listed() -> None:
    script = 'ip link add br-up type bridge; ip address add 192.0.2.1/24 dev br-up; exec "$0" -c "$1"'
    ask = "from swarmpy.adapters.linux.interfaces import interfaces; print(interfaces())"
    command = ["unshare", "-n", "sh", "-c", script, sys.executable, ask]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[('br-up', '192.0.2.1')]"


@pytest.mark.parametrize(
    ("listening", "seen", "found"),
    [
        ("0.0.0.0:2377", ["10.0.0.9"], ("0.0.0.0:2377", "10.0.0.9:2377")),
        ("10.0.0.5:2400", ["", "10.0.0.9"], ("10.0.0.9:2400", "10.0.0.9:2400")),
        ("[::]:2377", ["10.0.0.9", "fd00::9"], ("[::]:2377", "[fd00::9]:2377")),
    ],
)
def test_address_after_move(listening: str, seen: list[str], found: tuple[str, str]) -> None:
    assert resolve_after_move(listening, seen) == found


@pytest.mark.parametrize("seen", [[], [""], ["10.0.0.9"]])
def test_no_address_after_move_without_route(seen: list[str]) -> None:
    assert resolve_after_move("[::]:2377", seen) is None


def test_an_ambiguous_host_is_told_all_of_its_addresses() -> None:
    found = [Interface("eth0", "192.0.2.48"), Interface("eth0", "10.19.0.5"), Interface("eth1", "10.110.0.2")]
    with pytest.raises(InvalidArgument) as error:
        resolve_advertise("", ("0.0.0.0", 2377), lambda: found)
    assert "10.19.0.5 on eth0 as a secondary address and 10.110.0.2 on eth1)" in str(error.value)
