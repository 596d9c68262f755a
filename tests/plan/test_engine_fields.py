"""Each field that the daemon sends is one that every supported Engine knows, or has a decision here.

An Engine drops a field that it does not know, without an error. For a new one, look up its first version in the
Engine API's changelog. If that is later than 1.41 and a task needs it, add it to `engine_versions.needed`.
"""

import ast
import re
from pathlib import Path

import swarmpy

SINCE_20_10 = """
Aliases AttachStderr AttachStdin AttachStdout AutoRemove BindOptions Binds BlkioDeviceReadBps
BlkioDeviceReadIOps BlkioDeviceWriteBps BlkioDeviceWriteIOps BlkioWeight BlkioWeightDevice CapAdd CapDrop
Capabilities Cgroup CgroupParent CgroupPermissions CgroupnsMode CheckDuplicate ConfigFrom Cmd Config Consistency
Container ContainerIDFile Count CpuPeriod CpuQuota CpuRealtimePeriod CpuRealtimeRuntime CpuShares CpusetCpus
CpusetMems Detach DeviceCgroupRules DeviceIDs DeviceRequests Devices Dns DnsOptions DnsSearch Domainname
Driver DriverConfig DriverOpts EndpointConfig EndpointsConfig Entrypoint Env ExposedPorts ExtraHosts Force
GroupAdd Hard Healthcheck HostConfig HostIp HostPort Hostname Image Init Interval IpcMode Isolation Labels
Links LogConfig MaskedPaths MaximumRetryCount Memory MemoryReservation MemorySwap MemorySwappiness Mode
Mounts Name NanoCpus NetworkDisabled NetworkID NetworkMode NetworkingConfig NoCopy NonRecursive OomKillDisable
OomScoreAdj OpenStdin Options Path PathInContainer PathOnHost PidMode PidsLimit PortBindings Privileged
Propagation PublishAllPorts Rate ReadOnly ReadonlyPaths ReadonlyRootfs RestartPolicy Retries Runtime
SecurityOpt ShmSize SizeBytes Soft Source StartPeriod StdinOnce StopSignal StopTimeout StorageOpt Sysctls
Target Test Timeout Tmpfs TmpfsOptions Tty Type UTSMode Ulimits User UsernsMode VolumeDriver VolumeOptions
Volumes VolumesFrom Weight WorkingDir
"""
"""The fields of API 1.41, which is that of the oldest supported Engine."""
NEWER = {
    "CreateMountpoint": "1.42: without it, a missing source fails the task",
    "StartInterval": "1.44: without it, the node's early checks do the same",
    "ReadOnlyNonRecursive": "1.44: an older Engine behaves like that anyway",
    "ReadOnlyForceRecursive": "1.44: runs only on Engine 25 or later",
    "Subpath": "1.45: runs only on Engine 26 or later",
}
NOT_FOR_THE_ENGINE = {"Accept", "Authorization", "End", "Plugins", "Status"}
"""Headers for registries, and parts of replies that the adapters rewrite."""

PACKAGE = Path(swarmpy.__file__).parent
_NOT_THE_DAEMON = re.compile(r"\b(api|cli|compose|lab|sim|web)\b")
_BUILDS_A_REQUEST = re.compile(
    r'"HostConfig"|"DeviceRequests"|"ConfigFrom"|def amend_container|client\.(request|stream)\('
)
_FIELD = re.compile(r"(?=.*[a-z])[A-Z]\w+")


def written_keys(source):
    """Yield the strings that a module uses as keys when it builds a dictionary."""
    for node in ast.walk(ast.parse(source)):
        keys = node.keys if isinstance(node, ast.Dict) else []
        if isinstance(node, ast.Subscript) and isinstance(node.ctx, ast.Store):
            keys = [node.slice]
        yield from (str(key.value) for key in keys if isinstance(key, ast.Constant))


def sent_fields():
    """Return, by field, a module that sends it."""
    found = {}
    for path in PACKAGE.rglob("*.py"):
        name = str(path.relative_to(PACKAGE))
        if not _NOT_THE_DAEMON.search(name) and _BUILDS_A_REQUEST.search(source := path.read_text()):
            found |= dict.fromkeys(filter(_FIELD.fullmatch, written_keys(source)), name)
    return found


def test_each_field_has_been_checked_against_the_oldest_engine():
    sent = sent_fields()
    checked = {*SINCE_20_10.split(), *NEWER, *NOT_FOR_THE_ENGINE}
    assert {field: module for field, module in sent.items() if field not in checked} == {}
    assert sent.keys() >= {*NEWER, "Privileged", "StdinOnce", "Cmd", "Driver"}, "the search misses a module"
