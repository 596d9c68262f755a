"""The list of the handlers that every node needs. api/cluster_handlers.py has the core's others."""

from swarmpy.api.proxy.containers import ContainerProxy
from swarmpy.api.proxy.volumes import VolumeProxy
from swarmpy.api.resources.extensions import ExtensionsApi
from swarmpy.api.resources.info import InfoApi
from swarmpy.api.resources.networks import NetworksApi
from swarmpy.api.resources.swarm import SwarmApi
from swarmpy.api.resources.system import SystemApi
from swarmpy.api.router import HandlersFactory

HANDLERS: tuple[HandlersFactory, ...] = (
    SwarmApi,
    NetworksApi,
    ContainerProxy,
    VolumeProxy,
    InfoApi,
    SystemApi,
    ExtensionsApi,
)
"""The server adds those that share its own state: events, metrics and relayed containers."""
