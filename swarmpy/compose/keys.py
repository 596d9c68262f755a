"""What becomes of each key of the Compose specification. The loader accepts no key that is not in `TABLE`.

A key is skipped only if the application works without it. It is refused if skipping it would lose data, leak
something, or break the application. If a key is not applied, the keys nested in it have the same state.
"""

from collections.abc import Mapping
from typing import Literal, NamedTuple

from swarmpy.compose import readers
from swarmpy.compose.context import Context
from swarmpy.compose.document import Node
from swarmpy.compose.errors import ComposeError
from swarmpy.compose.readers import Reader, Section


class Key(NamedTuple):
    """The state of a key. A skipped one gets a note, and a `local` one has no meaning on a server."""

    state: Literal["applied", "skipped", "local", "refused"]
    text: str = ""
    """Why it is not applied, or what to do instead."""
    met: str = ""
    """The value that only asks for the default behaviour, and is therefore accepted without a note."""


def _applied(keys: str) -> dict[str, Key]:
    return dict.fromkeys(keys.split(), Key("applied"))


def _skipped(keys: str, reason: str, met: str = "") -> dict[str, Key]:
    return dict.fromkeys(keys.split(), Key("skipped", reason, met))


def _local(keys: str) -> dict[str, Key]:
    return dict.fromkeys(keys.split(), Key("local"))


def _refused(keys: str, advice: str, met: str = "") -> dict[str, Key]:
    return dict.fromkeys(keys.split(), Key("refused", advice, met))


_ASSIGNED = "the cluster assigns addresses"
_FILE_REFERENCE = _applied("source target uid gid mode")
_HOOK = _applied("command user privileged working_dir environment")
_ROLLOUT = _applied("parallelism delay failure_action monitor max_failure_ratio order")
_DEVICE_REQUEST = _applied("driver count device_ids capabilities") | _skipped(
    "options", "the device's CDI spec sets them"
)
_DEFINITION = _applied("name labels external")

TABLE: dict[str, dict[str, Key]] = {
    "": {
        **_applied("name include services networks volumes secrets configs"),
        **_local("version"),
        **_skipped("models", "the cluster runs no models"),
        **_refused("jobs", "make each a service with `deploy: {mode: replicated-job}`, or with `profiles`"),
    },
    "include": _applied("path env_file project_directory"),
    "services": {
        **_applied("image build platform pull_policy profiles extends deploy scale restart depends_on"),
        **_applied("command entrypoint environment env_file user group_add working_dir init tty stdin_open"),
        **_applied("healthcheck post_start pre_stop stop_signal stop_grace_period logging labels label_file"),
        **_applied("volumes volumes_from tmpfs shm_size read_only secrets configs"),
        **_applied("networks network_mode ports expose links container_name hostname domainname"),
        **_applied("dns dns_opt dns_search extra_hosts sysctls ulimits oom_score_adj pids_limit"),
        **_applied("cpus cpu_quota cpu_period cpu_shares"),
        **_applied("mem_limit mem_reservation mem_swappiness memswap_limit"),
        **_applied("cap_add cap_drop security_opt privileged devices device_cgroup_rules gpus"),
        **_applied("pid ipc uts cgroup userns_mode runtime isolation"),
        **_local("attach develop"),
        **_skipped("annotations", "tasks have none; use `labels`"),
        **_skipped("blkio_config storage_opt", "nodes differ in their disks"),
        **_skipped("cpuset", "nodes differ in their CPUs; use `cpus`"),
        **_skipped("cpu_count cpu_percent", "it applies to Windows only; use `cpus`", "0"),
        **_skipped("cpu_rt_period cpu_rt_runtime", "tasks get no real-time budget", "0"),
        **_skipped("cgroup_parent", "tasks stay in the Engine's cgroup"),
        **_skipped("cgroupns_mode", "use `cgroup`", "private"),
        **_skipped("oom_kill_disable", "cgroup v2 lacks it; use `oom_score_adj`", "false"),
        **_skipped("mac_address", _ASSIGNED),
        **_skipped("external_links", "a container on a shared network is found by its own name"),
        **_skipped("pull_refresh_after", "a deployment resolves each tag to a digest"),
        **_refused("credential_spec", "it is for Windows"),
        **_refused("volume_driver", "name the volumes, and set `driver` on each", "local"),
        **_refused("umask", "set it in the command, as in `sh -c 'umask 027; exec app'`"),
        **_refused("use_api_socket", "mount /var/run/docker.sock under `volumes`", "false"),
        **_refused("models", "run the model's server as a service, and pass its address in a variable"),
        **_refused(
            "provider",
            "create that resource yourself, remove this service, and pass its address in a variable",
        ),
        **_refused(
            "pre_start",
            "make each step a service with `deploy: {mode: replicated-job}`, and name it under `depends_on` "
            "with `condition: service_completed_successfully`",
        ),
    },
    "services.build": {
        **_applied("context dockerfile dockerfile_inline target args labels tags platforms pull"),
        **_applied("additional_contexts secrets ssh network extra_hosts shm_size ulimits entitlements"),
        **_applied("cache_from cache_to no_cache no_cache_filter"),
        **_skipped("provenance sbom", "pushed images carry no attestations", "false"),
        **_skipped("isolation", "it applies to Windows only", "default"),
        **_skipped(
            "privileged", "list `security.insecure` in `entitlements`, if the Engine allows it", "false"
        ),
    },
    "services.build.secrets": _applied("source target") | _skipped("uid gid mode", "set it in RUN --mount"),
    "services.build.ulimits": _applied("soft hard"),
    "services.configs": _FILE_REFERENCE,
    "services.depends_on": _applied("condition required restart"),
    "services.deploy": _applied(
        "mode replicas labels endpoint_mode update_config rollback_config resources restart_policy placement"
    ),
    "services.deploy.placement": _applied("constraints preferences max_replicas_per_node"),
    "services.deploy.placement.preferences": _applied("spread"),
    "services.deploy.resources": _applied("limits reservations"),
    "services.deploy.resources.limits": _applied("cpus memory pids"),
    "services.deploy.resources.reservations": _applied("cpus memory generic_resources devices"),
    "services.deploy.resources.reservations.devices": _DEVICE_REQUEST,
    "services.deploy.resources.reservations.generic_resources": _applied("discrete_resource_spec"),
    "services.deploy.resources.reservations.generic_resources.discrete_resource_spec": _applied("kind value"),
    "services.deploy.restart_policy": _applied("condition delay max_attempts window"),
    "services.deploy.rollback_config": _ROLLOUT,
    "services.deploy.update_config": _ROLLOUT,
    "services.devices": _applied("source target permissions"),
    "services.env_file": _applied("path required format"),
    "services.extends": _applied("service file"),
    "services.gpus": _DEVICE_REQUEST,
    "services.healthcheck": _applied("test disable retries interval timeout start_period start_interval"),
    "services.logging": _applied("driver options"),
    "services.networks": {
        **_applied("aliases driver_opts use_service_name_alias ipv4_address ipv6_address"),
        **_skipped("link_local_ips mac_address", _ASSIGNED),
        **_skipped("priority gw_priority interface_name", "the node orders and names the interfaces"),
    },
    "services.ports": _applied("target published protocol mode host_ip") | _local("name app_protocol"),
    "services.post_start": _HOOK,
    "services.pre_stop": _HOOK,
    "services.secrets": _FILE_REFERENCE,
    "services.ulimits": _applied("soft hard"),
    "services.volumes": {
        **_applied("type source target read_only bind volume tmpfs"),
        **_local("consistency"),
        **_refused("image", "copy the files into the service's image"),
    },
    "services.volumes.bind": {
        **_applied("propagation create_host_path recursive"),
        **_skipped("selinux", "the Engine relabels no mount of a task; label the source with chcon"),
    },
    "services.volumes.tmpfs": _applied("size mode"),
    "services.volumes.volume": {
        **_applied("nocopy subpath"),
        **_skipped("labels", "set them on the top-level volume"),
    },
    "networks": {
        **_DEFINITION,
        **_applied("driver driver_opts internal attachable ipam enable_ipv6"),
        **_skipped("enable_ipv4", "every network has IPv4 addresses", "true"),
    },
    "networks.external": _applied("name"),
    "networks.ipam": _applied("driver config") | _skipped("options", _ASSIGNED),
    "networks.ipam.config": _applied("subnet gateway ip_range aux_addresses"),
    "volumes": {
        **_DEFINITION,
        **_applied("driver driver_opts"),
        **_skipped("spec", "cluster volumes are not supported"),
    },
    "volumes.external": _applied("name"),
    "secrets": {
        **_DEFINITION,
        **_applied("file environment template_driver"),
        **_skipped("driver_opts", "swarmpy has no secret plugins"),
        **_refused("driver", "swarmpy has no secret plugins; use `file` or `environment`"),
    },
    "secrets.external": _applied("name"),
    "configs": _DEFINITION | _applied("file environment content template_driver"),
    "configs.external": _applied("name"),
}
"""By section, without the names that a file chooses. Extensions (`x-`) are not listed."""


def record(section: str, own: Mapping[str, Reader], *required: str) -> Reader:
    """Return the reader of a section.

    `own` has the readers of its applied keys and extensions, and of any other whose value is needed later.
    """
    fields = {name: reader for name, reader in own.items() if name.startswith("x-")}
    for name, key in TABLE[section].items():
        fields[name] = own[name] if key.state == "applied" or name in own else _reader(section, key)
    return readers.record(fields, *required)


def _reader(section: str, key: Key) -> Reader:
    def read(node: Node, path: str, context: Context) -> object:
        if isinstance(node.value, list | dict):
            is_set = bool(node.value)
        else:
            is_set = node.source.lower() not in ("", key.met)
        if not is_set or key.state == "local":
            return None
        if key.state == "skipped":
            context.warn(node.where, f"{path} is ignored: {key.text}")
            return None
        if section == "services":  # `check_service` refuses it, unless a profile leaves the service out
            return readers.as_written(node, path, context)
        raise ComposeError(node.where, f"{path} is not supported: {key.text}")

    return read


def check_service(name: str, service: Section) -> None:
    """Raise ComposeError if a service that is to be deployed has a refused key."""
    for field, key in TABLE["services"].items():
        if key.state == "refused" and service.get(field):
            raise ComposeError(service.at(field), f"services.{name}.{field} is not supported: {key.text}")
