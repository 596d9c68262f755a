"""The modules that an idle worker loads. They are most of its memory."""

import importlib.util
import subprocess
import sys

from tests.conventions import ROOT

IDLE_WORK = """
import sys
import swarmpy.daemon
from swarmpy.adapters.linux import host_usage, interfaces

interfaces.interfaces()
host_usage.SocketScanner().scan()
host_usage.read_network()
print(*sys.modules)
"""
ON_DEMAND = {
    "acme",
    "apprise",
    "botocore",
    "dns",
    "docker",
    "lexicon",
    "prometheus_client",
    "pyroute2",
    "pysyncobj",
    "swarmpy.features.routes.adapter.proxy.proxy",
    "swarmpy.features.snapshots.adapter.live_volumes.engine",
    "swarmpy.features.wireguard.adapter",
    "swarmpy.features.wireguard.agent.tunnels",
    "swarmpy.features.snapshots.adapter.restic",
    "swarmpy.features.snapshots.agent.restore",
    "swarmpy.features.snapshots.agent.streams",
    "swarmpy.features.snapshots.api",
    "swarmpy.features.snapshots.leader",
    "swarmpy.features.snapshots.plan",
    "swarmpy.features.snapshots.port",
    "swarmpy.features.users.api.listener",
    "swarmpy.features.dashboard.api.sessions",
    "swarmpy.web",
    "swarmpy.api.cluster_handlers",
    "swarmpy.compose",
    "swarmpy.lab",
    "swarmpy.manager.manager",
    "swarmpy.model.labels.routes",
    "swarmpy.model.routes",
    "swarmpy.plan.access.commands",
    "swarmpy.plan.admission.admit",
    "swarmpy.features.addresses.adapter.vrrp.instance",
    "swarmpy.features.addresses.agent.member",
    "swarmpy.features.notifications.plan",
    "swarmpy.features.replication.adapter.drbd",
    "swarmpy.features.replication.adapter.replicas",
    "swarmpy.features.replication.plan",
    "swarmpy.plan.problems",
    "swarmpy.features.routes.plan",
    "swarmpy.features.routes.adapter.acme.self_check",
    "swarmpy.features.routes.api",
    "swarmpy.plan.http_routes",
    "swarmpy.features.wireguard.plan",
    "swarmpy.features.wireguard.port",
    "swarmpy.sim",
    "tarfile",
    "yaml",
}


def test_startup_and_host_polling_import_nothing_optional() -> None:
    done = subprocess.run(
        [sys.executable, "-c", IDLE_WORK], cwd=ROOT, capture_output=True, text=True, check=True
    )
    assert ON_DEMAND & set(done.stdout.split()) == set()


def test_every_name_is_a_module() -> None:
    assert [name for name in sorted(ON_DEMAND) if importlib.util.find_spec(name) is None] == []
