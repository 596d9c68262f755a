"""The adapters raise NetworkError when sockets run out or a link disappears, so the agent can continue."""

import errno
import os
import subprocess
import sys
from collections.abc import Callable, Coroutine, Iterator

import pytest

from swarmpy.adapters.linux.netlink import Netlink
from swarmpy.adapters.nftables import NftBalancer, NftFirewall, NftMesh
from swarmpy.ports import FirewallTable, MeshTable, NetworkError, SandboxTable
from tests.contracts.netlab import Lab

OUT_OF_FILES = """
import os, resource
from swarmpy.adapters.nftables import libnftables
from swarmpy.ports import NetworkError

libnftables._load_library()
free = os.dup(0)
os.close(free)
resource.setrlimit(resource.RLIMIT_NOFILE, (free, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
try:
    libnftables.run("list ruleset")
except NetworkError as error:
    print(error)
"""


@pytest.mark.root
def test_libnftables_does_not_exit_when_out_of_descriptors() -> None:
    done = subprocess.run([sys.executable, "-c", OUT_OF_FILES], capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("cannot access nftables: Too many open files\n", "")


@pytest.fixture(scope="module")
def space() -> Iterator[str]:
    made = Lab()
    yield made.space("short")
    made.close()


def refuse(_: str) -> None:
    pytest.fail("nothing is to be changed")


CALLS: dict[str, Callable[[str], Coroutine[None, None, object]]] = {
    "mesh observed": lambda space: NftMesh(lambda _: space, space, refuse).observe(),
    "mesh applied": lambda space: NftMesh(lambda _: space, space, refuse).apply(
        MeshTable("n", ("10.0.0.2",)), None
    ),
    "mesh cleared": lambda space: NftMesh(lambda _: space, space, refuse).clear(),
    "guard observed": lambda space: NftFirewall(space, refuse).observe(),
    "guard applied": lambda space: NftFirewall(space, refuse).apply(FirewallTable("192.0.2.1")),
    "guard cleared": lambda space: NftFirewall(space, refuse).clear(),
    "balancer observed": lambda space: NftBalancer(refuse).observe(space),
    "balancer applied": lambda space: NftBalancer(refuse).apply(space, SandboxTable(), None),
    "balancer cleared": lambda space: NftBalancer(refuse).clear(space),
}


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.root
async def test_kernel_errors_become_network_errors(
    space: str, call: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def short(*_: object) -> None:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    monkeypatch.setattr(Netlink, "__init__", short)
    with pytest.raises(NetworkError, match="Too many open files"):
        await CALLS[call](space)
