"""The Compose keys for the fields of a spec and for the CLI's flags, for messages to a file's author."""

import re

from swarmpy.model.labels.engine_options import OPTIONS

_CONTAINER_KEYS = {
    "Args": "command",
    "CapabilityAdd": "cap_add",
    "CapabilityDrop": "cap_drop",
    "Command": "entrypoint",
    "Configs": "configs",
    "DNSConfig": "dns",
    "Dir": "working_dir",
    "Env": "environment",
    "Groups": "group_add",
    "Healthcheck": "healthcheck",
    "Hostname": "hostname",
    "Hosts": "extra_hosts",
    "Image": "image",
    "Init": "init",
    "Isolation": "isolation",
    "Labels": "labels",
    "Labels[io.swarmpy.device-cgroup-rules]": "device_cgroup_rules",
    "Labels[io.swarmpy.devices]": "devices",
    "Labels[io.swarmpy.namespaces-from]": "network_mode",
    "Labels[io.swarmpy.post-start]": "post_start",
    "Labels[io.swarmpy.pre-stop]": "pre_stop",
    "Labels[io.swarmpy.privileged]": "privileged",
    "Labels[io.swarmpy.project-mounts]": "volumes",
    "Labels[io.swarmpy.volumes-from]": "volumes_from",
    **{f"Labels[{option.label}]": option.key for option in OPTIONS},
    "Mounts": "volumes",
    "OomScoreAdj": "oom_score_adj",
    "OpenStdin": "stdin_open",
    "Privileges": "security_opt",
    "Privileges.CredentialSpec": "credential_spec",
    "ReadOnly": "read_only",
    "Secrets": "secrets",
    "StopGracePeriod": "stop_grace_period",
    "StopSignal": "stop_signal",
    "Sysctls": "sysctls",
    "TTY": "tty",
    "Ulimits": "ulimits",
    "User": "user",
}
_SERVICE_KEYS = {
    **{f"TaskTemplate.ContainerSpec.{field}": key for field, key in _CONTAINER_KEYS.items()},
    "EndpointSpec": "ports",
    "EndpointSpec.Mode": "deploy.endpoint_mode",
    "Labels": "deploy.labels",
    "Labels[com.docker.stack.image]": "image",
    "Labels[io.swarmpy.built]": "image",
    "Labels[io.swarmpy.canary]": "x-canary",
    "Labels[io.swarmpy.depends-on]": "depends_on",
    "Labels[io.swarmpy.optional-dependencies]": "depends_on",
    "Labels[io.swarmpy.routes]": "x-routes",
    "Labels[io.swarmpy.start-after]": "depends_on",
    "Mode": "deploy.replicas",
    "RollbackConfig": "deploy.rollback_config",
    "TaskTemplate.LogDriver": "logging",
    "TaskTemplate.Networks": "networks",
    "TaskTemplate.Placement": "deploy.placement",
    "TaskTemplate.Resources": "deploy.resources",
    "TaskTemplate.RestartPolicy": "deploy.restart_policy",
    "UpdateConfig": "deploy.update_config",
}
_OTHER_KEYS = {"Driver": "driver", "IPAM": "ipam", "Labels": "labels", "Options": "driver_opts"}
"""The fields of networks, secrets and configs."""
_FLAGS = {
    r"--volume-affinity (\w+)(?: \([^()]*\))?": r"`io.swarmpy.volume-affinity: \1` under `deploy.labels`",
    r"--update-order ([\w-]+)": r"`order: \1` under `deploy.update_config`",
    r"(?:`ports` or )?--publish": "`ports`",
    r"--cap-(add|drop)": r"`cap_\1`",
    r"--hostname": "`hostname`",
    r"--ipv6": "`enable_ipv6: true`",
    r"--(gateway|subnet)": r"`\1` under `ipam.config`",
}
_COMMAND = re.compile(r"('(?:swarmpy|docker) [^']*')")


def key_of(kind: str, path: str) -> str:
    """Return the key for a field such as `EndpointSpec.Ports` or `Labels[a]`, or the path if it has none."""
    keys = _SERVICE_KEYS if kind == "service" else _OTHER_KEYS
    if path in keys:
        return keys[path]
    field, bracket, entry = path.partition("[")
    while field and field not in keys:
        field = field.rpartition(".")[0]
    return keys[field] + bracket + entry if field else path


def reworded(text: str) -> str:
    """Return an admission error with Compose keys in place of flags, and without the names of spec types. A
    quoted command keeps its flags.
    """
    parts = _COMMAND.split(re.sub(r"\b(?:Container|Endpoint)Spec: ", "", text))
    for flag, key in _FLAGS.items():
        parts[::2] = [re.sub(rf"(?<!\S){flag}(?![\w-])", key, part) for part in parts[::2]]
    return "".join(parts)
