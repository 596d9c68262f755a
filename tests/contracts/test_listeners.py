"""Which connections reach a server that listens on one address of its container, on the real kernel."""

import socket
from collections.abc import Iterator
from contextlib import closing

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftBalancer
from swarmpy.ports import Return, SandboxTable
from tests.contracts.netlab import Lab

pytestmark = pytest.mark.root

INGRESS, FRONT, BACK = "10.0.0.5", "10.0.1.5", "10.0.2.5"
NODE_MAC = "02:00:00:00:00:01"
CLIENTS = {
    "proxy": ("ing0", "10.0.0.2", INGRESS),
    "other-stack": ("ing0", "10.0.0.9", INGRESS),
    "front": ("eth0", "10.0.1.9", FRONT),
    "back": ("eth1", "10.0.2.9", BACK),
}
"""Each client's network, its address, and the task's address there."""


@pytest.fixture(scope="module")
def spaces() -> Iterator[dict[str, str]]:
    with closing(Lab()) as lab:
        made = {name: lab.space(name) for name in ("task", *CLIENTS)}
        for link, address in (("ing0", INGRESS), ("eth0", FRONT), ("eth1", BACK)):
            lab.bridge(link)
            lab.plug(made["task"], link, link, f"{address}/24")
        for name, (link, address, _) in CLIENTS.items():
            lab.plug(made[name], "net0", link, f"{address}/24", mac=NODE_MAC if name == "proxy" else "")
        yield made


@pytest.mark.parametrize(
    ("port", "bound", "expected"),
    [
        (81, "0.0.0.0", {name: target for name, (_, _, target) in CLIENTS.items()}),
        (82, INGRESS, dict.fromkeys(CLIENTS, INGRESS)),
        (83, FRONT, {"proxy": FRONT, "front": FRONT}),
        (84, BACK, {"proxy": BACK, "back": BACK}),
        (85, "127.0.0.1", {}),
    ],
)
async def test_who_reaches_a_listener(spaces: dict[str, str], port: int, bound: str, expected: dict) -> None:
    """The ingress network is not isolated here, so that other stacks can try."""
    table = SandboxTable(ingress_address=INGRESS, returns=(Return(1, NODE_MAC, "10.0.0.2"),))
    await NftBalancer().apply(spaces["task"], table, None)
    reached = {}
    with run_in_netns(spaces["task"], socket.create_server, (bound, port)) as listener:
        listener.settimeout(5)
        for name, (_, source, target) in CLIENTS.items():
            try:
                near = run_in_netns(spaces[name], socket.create_connection, (target, port), 5)
            except ConnectionRefusedError:
                continue
            with near, listener.accept()[0] as far:
                far.send(b"x")
                assert (near.recv(1), far.getpeername()[0]) == (b"x", source)
                reached[name] = far.getsockname()[0]
    assert reached == expected
