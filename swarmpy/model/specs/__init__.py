"""Typed views of Docker's specs.

A spec is stored and returned as the JSON that was sent, including unknown fields. The views check types and
ignore unknown fields; further validation is in plan/admission. Defaults are applied on use, by properties
that return the effective value.

As in Docker's API, durations are integer nanoseconds, CPU is in nano-CPUs and memory is in bytes.
"""

from __future__ import annotations

from swarmpy.model.specs.base import (
    SECOND,
    compact_json,
    convert_spec,
    normalize_keys,
    parse_spec,
    view,
)
from swarmpy.model.specs.cluster import (
    CAConfig,
    Dispatcher,
    EncryptionConfig,
    NodeSpec,
    Orchestration,
    RaftConfig,
    SwarmSpec,
    TaskDefaults,
    node_view,
    swarm_view,
)
from swarmpy.model.specs.container import (
    BindOptions,
    ContainerSpec,
    DNSConfig,
    DriverConfig,
    Healthcheck,
    LogDriver,
    Mount,
    Privileges,
    TmpfsOptions,
    Ulimit,
    VolumeOptions,
)
from swarmpy.model.specs.files import ConfigFile, FileReference, FileSpec, SecretFile, file_view
from swarmpy.model.specs.network import (
    IPAM,
    MTU_OPTION,
    VNI_OPTION,
    ConfigReference,
    IPAMConfig,
    NetworkSpec,
    network_view,
)
from swarmpy.model.specs.service import (
    Empty,
    EndpointSpec,
    Mode,
    Port,
    Replicated,
    ReplicatedJob,
    ServiceSpec,
    UpdateConfig,
    endpoint_view,
    service_view,
)
from swarmpy.model.specs.task import (
    DiscreteResource,
    GenericResource,
    Limits,
    NamedResource,
    NetworkAttachment,
    Placement,
    Platform,
    Preference,
    Reservations,
    Resources,
    RestartPolicy,
    Spread,
    TaskTemplate,
    template_view,
)

__all__ = [
    "IPAM",
    "MTU_OPTION",
    "SECOND",
    "VNI_OPTION",
    "BindOptions",
    "CAConfig",
    "ConfigFile",
    "ConfigReference",
    "ContainerSpec",
    "DNSConfig",
    "DiscreteResource",
    "Dispatcher",
    "DriverConfig",
    "Empty",
    "EncryptionConfig",
    "EndpointSpec",
    "FileReference",
    "FileSpec",
    "GenericResource",
    "Healthcheck",
    "IPAMConfig",
    "Limits",
    "LogDriver",
    "Mode",
    "Mount",
    "NamedResource",
    "NetworkAttachment",
    "NetworkSpec",
    "NodeSpec",
    "Orchestration",
    "Placement",
    "Platform",
    "Port",
    "Preference",
    "Privileges",
    "RaftConfig",
    "Replicated",
    "ReplicatedJob",
    "Reservations",
    "Resources",
    "RestartPolicy",
    "SecretFile",
    "ServiceSpec",
    "Spread",
    "SwarmSpec",
    "TaskDefaults",
    "TaskTemplate",
    "TmpfsOptions",
    "Ulimit",
    "UpdateConfig",
    "VolumeOptions",
    "compact_json",
    "convert_spec",
    "endpoint_view",
    "file_view",
    "network_view",
    "node_view",
    "normalize_keys",
    "parse_spec",
    "service_view",
    "swarm_view",
    "template_view",
    "view",
]

# Names that version 0.1.0 exported.
Discrete = DiscreteResource
Named = NamedResource
compact = compact_json
parsed = parse_spec
spelled = normalize_keys
typed = convert_spec
