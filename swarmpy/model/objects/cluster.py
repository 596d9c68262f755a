"""The cluster object, which holds the settings and keys that all nodes share."""

from typing import Literal

from swarmpy.model.codec import StrictStruct
from swarmpy.model.network.keys import KeyRing
from swarmpy.model.network.tunnels import UnderlayChange, WireGuard
from swarmpy.model.objects.base import Object
from swarmpy.model.objects.certificates import AcmeAccount, InternalCA
from swarmpy.model.objects.snapshots import BuiltInRepository, SnapshotSettings
from swarmpy.model.specs import SwarmSpec, swarm_view


class RevokedNode(StrictStruct, frozen=True):
    """A removed node, whose certificates are rejected until they expire."""

    node_id: str
    until: int


class RootRotation(StrictStruct, frozen=True, kw_only=True):
    """A root CA rotation in progress; see plan/cluster/ca_rotation.py. Certificates and keys are PEM.

    The key, tokens and seed move into the cluster object when the last phase begins.
    """

    phase: Literal["trust", "issue", "retire"] = "trust"
    old_cert: str
    new_cert: str
    new_key: str = ""
    endorsement: bytes = b""
    """The old root's signature of `new_cert`, for hosts that join with a token that pins the old root."""
    worker_token: str = ""
    manager_token: str = ""
    network_seed: str = ""
    confirmed: tuple[str, ...] = ()
    """IDs of the nodes that have completed this phase."""


class ApiListener(StrictStruct, frozen=True, kw_only=True):
    """The managers' TLS listener for users, and the root (PEM) that their tokens pin. Port 0 is off."""

    port: int = 0
    cert: str
    key: str

    def __repr__(self) -> str:
        return f"ApiListener(port={self.port})"


class Action(Object, frozen=True, kw_only=True, tag="action"):
    """What a user has done to data, for the timeline; see features/history/plan/actions.py."""

    text: str
    author: str = ""
    stack: str = ""
    node_id: str = ""


class HistoryPurge(StrictStruct, frozen=True, kw_only=True):
    """Deletes the kept logs of the stack or service `name`, or all of them if that is empty."""

    name: str = ""
    before: int
    """The wall-clock time of the purge, in ns."""

    def covers(self, stack: str, service_name: str, at: int) -> bool:
        """Return whether a record of that time is to be deleted."""
        return at <= self.before and self.name in ("", stack, service_name)


class Cluster(Object, frozen=True, kw_only=True, tag="cluster"):
    """The singleton cluster object. Its `id` is the organization (O) of every node certificate."""

    spec: str = "{}"
    root_cert: str = ""
    root_key: str = ""
    """The CA's private key (PEM). The Raft journal and snapshots that contain it are encrypted at rest."""
    worker_token: str = ""
    manager_token: str = ""
    """The full join tokens (see pki/tokens.py)."""
    unlock_key: str = ""
    """It is "" while autolock is off."""
    address_pools: tuple[str, ...] = ("10.0.0.0/8",)
    explicit_pools: bool = False
    """Whether `init` was given the pools."""
    subnet_size: int = 24
    data_path_port: int = 4789
    network_keys: KeyRing = KeyRing()
    revoked: tuple[RevokedNode, ...] = ()
    longest_certificate_ns: int = 0
    """The longest node certificate lifetime configured before the current one, in ns."""
    feature_level: int = 0
    """The level that the cluster works at; see plan/levels.py. A node below it cannot read the Raft log."""
    upgraded_at: int = 0
    """When an upgrade gave the cluster its present defaults (cluster time, ns), or 0."""
    root_rotation: RootRotation | None = None
    volume_affinity: str = ""
    """The volume affinity if no label sets one. model/labels/settings.py describes these settings."""
    disk_threshold: int = 0
    log_rotation: bool = False
    ingress_isolation: bool = False
    acme: AcmeAccount | None = None
    internal_ca: InternalCA | None = None
    api: ApiListener | None = None
    snapshots: SnapshotSettings | None = None
    """None while snapshots are turned off."""
    built_in: BuiltInRepository | None = None
    wireguard: WireGuard | None = None
    underlay_change: UnderlayChange | None = None
    replace_ejected: bool = False
    """Whether a task that stays ejected from its route is replaced."""
    health_grace: bool = False
    """Whether the leader decides when an unhealthy task is stopped."""
    history_bytes: int = 0
    """The size of the logs that each node keeps. 0 turns the history off."""
    history_purges: tuple[HistoryPurge, ...] = ()
    memory_guard: bool = False
    """Whether nodes kill what is about to exhaust their memory."""
    repairs_paused_until: int = 0
    """When the operator's pause of repairs ends (cluster time, ns), or 0. Read it with `plan.pause`."""
    last_releases: dict[str, int] = {}
    """The last release number of each removed stack that had data, oldest removal first."""

    @property
    def view(self) -> SwarmSpec:
        """Typed view of the spec."""
        return swarm_view(self.spec)
