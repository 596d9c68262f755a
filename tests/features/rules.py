"""The rules of a cluster with every feature."""

from functools import partial

from swarmpy.features.addresses.feature import Addresses
from swarmpy.features.checkpoints.feature import Checkpoints
from swarmpy.features.clones.feature import Clones
from swarmpy.features.dashboard.feature import Dashboard
from swarmpy.features.data_rollback.feature import DataRollback
from swarmpy.features.disks.feature import DiskFailures, Disks
from swarmpy.features.git.feature import Git
from swarmpy.features.history.feature import Charts, History
from swarmpy.features.images.feature import Images
from swarmpy.features.memory.feature import Memory
from swarmpy.features.notifications.feature import Notifications
from swarmpy.features.oneoff.feature import OneOffs
from swarmpy.features.replication.feature import Replication
from swarmpy.features.routes.feature import Routes
from swarmpy.features.snapshots.feature import Snapshots
from swarmpy.features.stacks.feature import Stacks
from swarmpy.features.status.feature import Overview
from swarmpy.features.takeover.feature import Takeovers
from swarmpy.features.users.feature import Users
from swarmpy.features.wireguard.feature import WireGuard
from swarmpy.node.feature import rules_of
from swarmpy.plan.access.admission import admit_step

FEATURES = [
    Images,
    Disks,
    DiskFailures,
    Routes,
    Addresses,
    WireGuard,
    Users,
    Dashboard,
    OneOffs,
    Stacks,
    History,
    Charts,
    Overview,
    Snapshots,
    DataRollback,
    Clones,
    Takeovers,
    Replication,
    Checkpoints,
    Memory,
    Notifications,
    Git,
]
RULES = rules_of(FEATURES)
ADMIT_STEP = partial(admit_step, RULES)
