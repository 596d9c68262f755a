"""The copies on disk, and what the kernel and the Engine know about access to a container."""

from collections.abc import Sequence
from functools import partial

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.volumes.engine import Replacer
from swarmpy.features.checkpoints.port import CheckpointPorts
lazy from swarmpy.features.checkpoints.adapter.copies import DirectoryCopies
lazy from swarmpy.features.checkpoints.adapter.monitor import EngineMonitor


def make_checkpoint_ports(client: DockerClient, replacers: Sequence[Replacer]) -> CheckpointPorts:
    """Import and create the adapters."""
    return CheckpointPorts(DirectoryCopies(client, replacers), partial(EngineMonitor.start, client))
