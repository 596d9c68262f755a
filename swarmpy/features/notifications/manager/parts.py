"""What the notifier is given to work with."""

from __future__ import annotations

from dataclasses import dataclass

from swarmpy.features.notifications.port import Messenger
from swarmpy.manager.store import Store
from swarmpy.manager.writer import Writer
from swarmpy.ports import Clock, ControlPlane, Disk, ReplicatedLog, RpcTransport


@dataclass(frozen=True, slots=True)
class NotifierPorts:
    """What the notifier needs beyond the manager's own parts."""

    messenger: Messenger
    disk: Disk


@dataclass(frozen=True, slots=True)
class ManagerParts:
    """The manager that the notifier runs in."""

    node_id: str
    log: ReplicatedLog
    store: Store
    writer: Writer
    control: ControlPlane
    transport: RpcTransport
    clock: Clock
