"""Fields that the API omits when empty.

As in the docker CLI, a --format template may refer to them, but a misspelled field must fail.
"""

from typing import Any

_SPEC = """Availability DriverConfiguration EndpointSpec Labels Mode Name Networks Ports Role RollbackConfig
    TaskTemplate UpdateConfig Orchestration Raft Dispatcher CAConfig TaskDefaults EncryptionConfig"""
_UPDATE = "Delay FailureAction MaxFailureRatio Monitor Order Parallelism"
_RESOURCES = "GenericResources Limits MemoryBytes MemorySwappiness NanoCPUs Pids Reservations SwapBytes"
_OPTIONAL_FIELDS: dict[str | None, frozenset[str]] = {
    key: frozenset(text.split())
    for key, text in {
        "": """Attachable CDISpecDirs ConfigFrom ConfigOnly Containerd Containers Created CreatedAt
            DefaultAddressPools Description DiscoveredDevices EnableIPv4 EnableIPv6 Endpoint FirewallBackend
            GenericResources IPAM Ingress Internal JobStatus Labels ManagerStatus Options Peers PreviousSpec
            ProductLicense ServerErrors ServiceStatus Services Spec Status UpdateStatus UpdatedAt Version
            Warnings""",
        "Spec": _SPEC,
        "PreviousSpec": _SPEC,
        "UpdateConfig": _UPDATE,
        "RollbackConfig": _UPDATE,
        "UpdateStatus": "CompletedAt Message StartedAt State",
        "Mode": "Global GlobalJob Replicated ReplicatedJob",
        "Replicated": "Replicas",
        "ReplicatedJob": "MaxConcurrent TotalCompletions",
        "TaskTemplate": """ContainerSpec ForceUpdate LogDriver NetworkAttachmentSpec Networks Placement
            PluginSpec Resources RestartPolicy Runtime""",
        "ContainerSpec": """Args CapabilityAdd CapabilityDrop Command Configs DNSConfig Dir Env Groups
            Healthcheck Hostname Hosts Image Init Isolation Labels Mounts OomScoreAdj OpenStdin Privileges
            ReadOnly Secrets StopGracePeriod StopSignal Sysctls TTY Ulimits User""",
        "Resources": _RESOURCES,
        "Limits": _RESOURCES,
        "Reservations": _RESOURCES,
        "RestartPolicy": "Condition Delay MaxAttempts Window",
        "Placement": "Constraints MaxReplicas Platforms Preferences",
        "Endpoint": "Ports Spec VirtualIPs",
        "EndpointSpec": "Mode Ports",
        "Ports": "HostIP Name Protocol PublishMode PublishedPort Source TargetPort",
        "Description": "CSIInfo Engine Hostname Platform Resources SwarmpyBalancer SwarmpyDevices TLSInfo",
        "Status": "Addr Message State",
        "ManagerStatus": "Addr Leader Reachability",
        "Swarm": "Cluster Error Managers NodeAddr Nodes RemoteManagers SwarmpyApiPort SwarmpyBalancer "
        "Warnings",
    }.items()
}
"""Optional fields by parent key; "" is the root. Objects not listed, such as labels, may lack any key."""

ZERO_VALUES: dict[str, Any] = {
    **dict.fromkeys(("Attachable", "Ingress", "Internal", "Leader", "OpenStdin", "ReadOnly", "TTY"), False),
    **dict.fromkeys(("Delay", "ForceUpdate", "MaxReplicas", "MemoryBytes", "NanoCPUs", "OomScoreAdj", "Pids",
                     "PublishedPort", "Slot"), 0),
    **dict.fromkeys(("Addr", "Dir", "Err", "Hostname", "Isolation", "Message", "Name", "NodeID", "Runtime",
                     "StopSignal", "User"), ""),
}  # fmt: skip
"""The zero values that the docker CLI prints for some omitted fields."""


def is_optional_field(obj: dict[str, Any], name: str, root: Any) -> bool:
    """Return whether `name` is a valid but omitted field of `obj`, which is nested in `root`."""
    known = _OPTIONAL_FIELDS.get(_key_in_root(obj, root))
    return known is None or name in known


def _key_in_root(obj: Any, root: Any, name: str = "") -> str | None:
    """Return the key of `obj` within `root`. A list item has the key of its list."""
    if root is obj:
        return name
    children = [(name, item) for item in root] if isinstance(root, list) else []
    if isinstance(root, dict):
        children = list(root.items())
    return next((found for key, one in children if (found := _key_in_root(obj, one, key)) is not None), None)
