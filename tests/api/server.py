"""An ApiServer with the handlers of every feature."""

from swarmpy.api.errors import HttpError
from swarmpy.api.server import ApiServer
from swarmpy.features.addresses.adapter.dns import DnsClient
from swarmpy.features.addresses.feature import Addresses
from swarmpy.features.checkpoints.feature import Checkpoints
from swarmpy.features.clones.feature import Clones
from swarmpy.features.dashboard.feature import Dashboard
from swarmpy.features.data_rollback.feature import DataRollback
from swarmpy.features.disks.feature import Disks
from swarmpy.features.git.feature import Git
from swarmpy.features.git.port import GitPorts
from swarmpy.features.history.feature import Charts, History
from swarmpy.features.images.feature import Images
from swarmpy.features.memory.feature import Memory
from swarmpy.features.notifications.adapter.messenger import AppriseMessenger
from swarmpy.features.notifications.feature import Notifications
from swarmpy.features.oneoff.feature import OneOffs
from swarmpy.features.replication.feature import Replication
from swarmpy.features.routes.feature import Routes
from swarmpy.features.snapshots.feature import Snapshots
from swarmpy.features.stacks.feature import Stacks
from swarmpy.features.status.feature import Overview
from swarmpy.features.takeover.feature import Takeovers
from swarmpy.features.users.api.settings import ListenerSettings
from swarmpy.features.users.feature import Users
from swarmpy.features.wireguard.feature import WireGuard
from swarmpy.sim.fakes.git import SimGit
from swarmpy.sim.fakes.history_records import SimRecords
from tests.api.fakes import FakeClock, FakeEntropy
from tests.features.rules import RULES

LOOPBACK = ListenerSettings(host="127.0.0.1", check_seconds=0.05)


def restic():
    """No request may reach a repository. A test that has made one replaces this function."""
    raise HttpError(501, "this node cannot run restic")


def api_server(local, engine_url, clock=None, listener=LOOPBACK, images=None, dashboard=None):
    records = SimRecords()
    features = [
        Images(images),
        Disks(ports=None, blobs=None),
        Routes(host=None, acme=None),
        Addresses(dns=DnsClient()),
        WireGuard(open_port=None, has_device=bool),
        Users(listener),
        Dashboard(dashboard),
        OneOffs(consoles=None),
        Stacks(),
        History(),
        Charts(records),
        Overview(records),
        Snapshots(lambda: restic(), None, None, None),  # noqa: PLW0108  tests replace it
        DataRollback(lambda: restic()),  # noqa: PLW0108
        Clones(lambda: restic()),  # noqa: PLW0108
        Takeovers(projects=None, restic=None),
        Replication(None),
        Checkpoints(ports=None),
        Memory(host=None),
        Notifications(AppriseMessenger(), disk=None),
        Git(lambda: GitPorts(SimGit(), SimGit()), images=None),
    ]
    return ApiServer(
        local,
        engine_url,
        clock=clock or FakeClock(),
        entropy=FakeEntropy(),
        rules=lambda: RULES,
        handlers=[feature.api_handlers for feature in features],
        listeners=[feature.api_listener for feature in features],
    )
