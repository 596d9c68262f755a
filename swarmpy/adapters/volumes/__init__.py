"""The `Volumes` port, on the Docker Engine's volume API and GNU tar."""

from swarmpy.adapters.volumes.engine import EngineVolumes

__all__ = ["EngineVolumes"]
