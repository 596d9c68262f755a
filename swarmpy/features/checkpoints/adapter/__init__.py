"""The exchange of directories, and what the kernel and the Engine know about access to a container."""

from collections.abc import Sequence
from functools import partial

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.volumes.engine import Replacer
lazy from swarmpy.features.checkpoints.adapter.exchange import DirectoryExchange
lazy from swarmpy.features.checkpoints.adapter.monitor import EngineMonitor
lazy from swarmpy.features.checkpoints.port import CheckpointPorts
lazy from swarmpy.features.snapshots.port.live_volumes import LiveVolumes


def make_checkpoint_ports(
    client: DockerClient, live: LiveVolumes, replacers: Sequence[Replacer]
) -> CheckpointPorts:
    """Import and create the adapters."""
    return CheckpointPorts(live, DirectoryExchange(client, replacers), partial(EngineMonitor.start, client))
