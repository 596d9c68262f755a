"""The `Volumes` port, on the Docker Engine's volume API, GNU tar and rsync."""

from swarmpy.adapters.volumes.engine import EngineVolumes

__all__ = ["EngineVolumes"]
