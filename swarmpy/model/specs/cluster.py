"""Cluster and node specs."""

from typing import Any

import msgspec

from swarmpy.model.specs.base import SECOND, Int64, Spec, UInt64, view
from swarmpy.model.specs.container import LogDriver


class NodeSpec(Spec, frozen=True):
    """Operator-defined settings of a node."""

    name: str = ""
    labels: dict[str, str] = {}
    role: str = "worker"
    availability: str = "active"


class Orchestration(Spec, frozen=True):
    """Number of tasks retained per slot (default 5; negative retains all)."""

    task_history_retention_limit: Int64 | None = None


class Dispatcher(Spec, frozen=True):
    """Dispatcher settings. A node is down after `heartbeat_period` ns without a heartbeat (default 5 s)."""

    heartbeat_period: Int64 = 0


class CAConfig(Spec, frozen=True):
    """CA settings. `node_cert_expiry` is in ns (default 90 days).

    The other fields are untyped, because a stored spec may have any value in them. The API validates them.
    """

    node_cert_expiry: Int64 = 0
    force_rotate: Any = 0
    external_cas: Any = msgspec.field(default=None, name="ExternalCAs")
    signing_cert: Any = msgspec.field(default=None, name="SigningCACert")
    signing_key: Any = msgspec.field(default=None, name="SigningCAKey")

    @property
    def rotations(self) -> int:
        """The `ForceRotate` counter. Changing it requests a root CA rotation."""
        return self.force_rotate if type(self.force_rotate) is int and self.force_rotate > 0 else 0


class EncryptionConfig(Spec, frozen=True):
    """Autolock settings."""

    auto_lock_managers: bool = False


class TaskDefaults(Spec, frozen=True):
    """Defaults for settings that a task template omits."""

    log_driver: LogDriver | None = None


class RaftConfig(Spec, frozen=True):
    """Raft settings, with Docker's field names."""

    snapshot_interval: UInt64 = 0
    keep_old_snapshots: UInt64 | None = None
    log_entries_for_slow_followers: UInt64 = 0
    election_tick: Int64 = 0
    heartbeat_tick: Int64 = 0


class SwarmSpec(Spec, frozen=True):
    """Cluster-wide settings."""

    name: str = ""
    labels: dict[str, str] = {}
    orchestration: Orchestration = Orchestration()
    raft: RaftConfig = RaftConfig()
    dispatcher: Dispatcher = Dispatcher()
    ca_config: CAConfig = msgspec.field(default=CAConfig(), name="CAConfig")
    encryption_config: EncryptionConfig = EncryptionConfig()
    task_defaults: TaskDefaults = TaskDefaults()

    @property
    def history_limit(self) -> int:
        """Number of tasks retained per slot, including the live one."""
        limit = self.orchestration.task_history_retention_limit
        return 5 if limit is None else limit

    @property
    def heartbeat_seconds(self) -> float:
        """Seconds without a heartbeat after which a node is down."""
        return (self.dispatcher.heartbeat_period or 5 * SECOND) / SECOND

    @property
    def certificate_ns(self) -> int:
        """Lifetime of node certificates, ns."""
        return self.ca_config.node_cert_expiry or 90 * 24 * 3600 * SECOND


def node_view(text: str) -> NodeSpec:
    """Return the typed view of a node spec."""
    return view(NodeSpec, text)


def swarm_view(text: str) -> SwarmSpec:
    """Return the typed view of the cluster spec."""
    return view(SwarmSpec, text)
