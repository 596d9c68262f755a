"""The `Engine` port, implemented over the Docker Engine API."""

from swarmpy.adapters.docker.engine import DockerEngine

__all__ = ["DockerEngine"]
