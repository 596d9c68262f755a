"""The API handlers that an idle worker does not need.

This module is imported at the first request for one of them.
"""

from functools import partial

from swarmpy.api.resources.backup import BackupApi
from swarmpy.api.resources.ca import CaApi
from swarmpy.api.resources.canary import CanaryApi
from swarmpy.api.resources.choices import ChoicesApi
from swarmpy.api.resources.cron import JobRunsApi
from swarmpy.api.resources.doctor import DoctorApi
from swarmpy.api.resources.logs import LogsApi
from swarmpy.api.resources.nodes import NodesApi
from swarmpy.api.resources.progress import ProgressApi
from swarmpy.api.resources.rebalance import RebalanceApi
from swarmpy.api.resources.secrets_configs import SecretsConfigsApi
from swarmpy.api.resources.services import ServicesApi
from swarmpy.api.resources.summary import SummaryApi
from swarmpy.api.resources.tasks import TasksApi
from swarmpy.api.resources.traffic import TrafficApi
from swarmpy.api.resources.usage import StatsApi
from swarmpy.api.resources.volumes import VolumesApi
from swarmpy.api.router import HandlersFactory
from swarmpy.api.task_access.extensions import TargetsApi

HANDLERS: tuple[HandlersFactory, ...] = (
    BackupApi,
    CaApi,
    NodesApi,
    ServicesApi,
    TasksApi,
    TargetsApi,
    partial(SecretsConfigsApi, kind="secret"),
    partial(SecretsConfigsApi, kind="config"),
    ProgressApi,
    JobRunsApi,
    RebalanceApi,
    CanaryApi,
    ChoicesApi,
    SummaryApi,
    DoctorApi,
    StatsApi,
    TrafficApi,
    VolumesApi,
    LogsApi,
)
