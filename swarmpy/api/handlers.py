"""The list of the API's handlers. Each declares its routes, with their permissions and audit phrases."""

from __future__ import annotations

from functools import partial

from swarmpy.api.proxy.containers import ContainerProxy
from swarmpy.api.proxy.volumes import VolumeProxy
from swarmpy.api.resources.backup import BackupApi
from swarmpy.api.resources.ca import CaApi
from swarmpy.api.resources.canary import CanaryApi
from swarmpy.api.resources.cron import JobRunsApi
from swarmpy.api.resources.doctor import DoctorApi
from swarmpy.api.resources.extensions import ExtensionsApi
from swarmpy.api.resources.info import InfoApi
from swarmpy.api.resources.logs import LogsApi
from swarmpy.api.resources.networks import NetworksApi
from swarmpy.api.resources.nodes import NodesApi
from swarmpy.api.resources.progress import ProgressApi
from swarmpy.api.resources.rebalance import RebalanceApi
from swarmpy.api.resources.secrets_configs import SecretsConfigsApi
from swarmpy.api.resources.services import ServicesApi
from swarmpy.api.resources.summary import SummaryApi
from swarmpy.api.resources.swarm import SwarmApi
from swarmpy.api.resources.system import SystemApi
from swarmpy.api.resources.tasks import TasksApi
from swarmpy.api.resources.traffic import TrafficApi
from swarmpy.api.resources.usage import StatsApi
from swarmpy.api.resources.volumes import VolumesApi
from swarmpy.api.router import HandlersFactory
from swarmpy.api.task_access.extensions import TargetsApi

HANDLERS: tuple[HandlersFactory, ...] = (
    SwarmApi,
    BackupApi,
    CaApi,
    NodesApi,
    ServicesApi,
    NetworksApi,
    ContainerProxy,
    VolumeProxy,
    TasksApi,
    TargetsApi,
    partial(SecretsConfigsApi, kind="secret"),
    partial(SecretsConfigsApi, kind="config"),
    ProgressApi,
    JobRunsApi,
    RebalanceApi,
    CanaryApi,
    SummaryApi,
    DoctorApi,
    StatsApi,
    TrafficApi,
    VolumesApi,
    InfoApi,
    SystemApi,
    LogsApi,
    ExtensionsApi,
)
"""The server adds those that share its own state: events, metrics and relayed containers."""
