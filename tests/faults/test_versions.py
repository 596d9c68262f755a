"""The synthetic next version can be built from this one, and the two are as compatible as promised."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from swarmpy.manager.store import Store
from swarmpy.model import codec
from swarmpy.model.network.tables import Endpoint, NetworkTable, digest
from swarmpy.ports import UnreadableEntryError
from tests.faults.versions import VERSION_PREFIX, make_next

NEXT_VERSION_SCRIPT = """
import json, sys
from swarmpy import __version__
from swarmpy.model.objects import Node, NodeDescription, Service
from swarmpy.model import codec
from swarmpy.model.network.tables import NetworkTable, digest
from swarmpy.state.changes import Batch, Put

def entry(item):
    return codec.encode(Batch(based_on=0, at=1, changes=(Put(item),))).hex()

node = Node(id="n", description=NodeDescription(hostname="h", mood="fine"))
plain, new = (Service(id="s", name="s", spec="{}", motto=motto) for motto in ("", "onwards"))
told = codec.decode(NetworkTable, bytes.fromhex(sys.argv[1]))
print(json.dumps([__version__, entry(node), entry(plain), entry(new), digest(told)]))
"""


def test_only_entries_using_new_features_are_unreadable(tmp_path: Path) -> None:
    env = {"PYTHONPATH": str(make_next(tmp_path))}
    place = Endpoint(id="t", name="t", node_id="n", vtep="", mac="", addresses=())
    table = NetworkTable(id="n", name="n", vni=1, mtu=1450, subnets=(), gateways=(), endpoints=(place,))
    command = [sys.executable, "-c", NEXT_VERSION_SCRIPT, codec.encode(table).hex()]
    said = subprocess.run(command, env=env, cwd="/", check=True, capture_output=True)
    version, node, plain, new, held = json.loads(said.stdout)
    assert version.startswith(VERSION_PREFIX)
    store = Store()
    assert Store().apply(1, bytes.fromhex(node))
    assert store.apply(1, bytes.fromhex(plain))
    assert store.state.services["s"].name == "s"
    with pytest.raises(UnreadableEntryError, match=r"written by a newer swarmpy than"):
        store.apply(2, bytes.fromhex(new))
    assert held == digest(table), "every node of the other version would be taken for one that lags behind"
