"""The container spec of a task."""

import posixpath
from typing import Any

import msgspec

from swarmpy.model.specs.base import SECOND, Int64, Spec, UInt32
from swarmpy.model.specs.files import ConfigFile, FileReference, SecretFile
from swarmpy.model.storage import is_system_path
lazy from swarmpy.model.labels.lifecycle_hooks import pre_stop_timeout

SYSTEM_FILES = frozenset(
    {
        f"/etc/{name}"
        for name in ("localtime", "timezone", "TZ", "machine-id", "os-release", "passwd", "group")
    }
    | {f"/etc/{name}" for name in ("hostname", "hosts", "resolv.conf", "nsswitch.conf")}
    | {"/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/var/lib/dbus/machine-id"}
    | {"/dev/null", "/dev/random", "/dev/urandom", "/dev/zero"}
)
"""Single files of a node's system, which Compose files often mount without `:ro`. None is a socket."""


class Healthcheck(Spec, frozen=True):
    """A container health check. Durations are in ns; 0 inherits the image's value."""

    test: tuple[str, ...] = ()
    interval: Int64 = 0
    timeout: Int64 = 0
    start_period: Int64 = 0
    start_interval: Int64 = 0
    retries: Int64 = 0


class DriverConfig(Spec, frozen=True):
    """A volume driver and its options."""

    name: str = ""
    options: dict[str, str] = {}


class BindOptions(Spec, frozen=True):
    """Options of a bind mount."""

    propagation: str = ""
    non_recursive: bool = False
    create_mountpoint: bool = False
    read_only_non_recursive: bool = False
    read_only_force_recursive: bool = False


class VolumeOptions(Spec, frozen=True):
    """Options of a volume mount."""

    no_copy: bool = False
    labels: dict[str, str] = {}
    driver_config: DriverConfig | None = None
    subpath: str = ""


class TmpfsOptions(Spec, frozen=True):
    """Options of a tmpfs mount."""

    size_bytes: Int64 = 0
    mode: UInt32 = 0
    options: tuple[tuple[str, ...], ...] = ()
    """Each option is a flag or a key-value pair."""


class Mount(Spec, frozen=True):
    """A volume, bind or tmpfs mount."""

    type: str = "volume"
    source: str = ""
    target: str = ""
    read_only: bool = False
    consistency: str = ""
    bind_options: BindOptions | None = None
    volume_options: VolumeOptions | None = None
    tmpfs_options: TmpfsOptions | None = None

    @property
    def may_store_data(self) -> bool:
        """Whether a task may keep data in it. Permissions depend on `read_only` instead."""
        if self.read_only or self.type == "tmpfs":
            return False
        source = posixpath.normpath(self.source)
        is_time_zone = source.startswith("/usr/share/zoneinfo/") and self.target == "/etc/localtime"
        return source not in SYSTEM_FILES and not is_time_zone

    @property
    def may_be_data(self) -> bool:
        """Whether a bind mount holds data, unless its node finds a socket or a device there. A source with a
        template names no fixed path, so it is left out.
        """
        return self.may_store_data and "{{" not in self.source and not is_system_path(self.source)


class DNSConfig(Spec, frozen=True):
    """Settings for the container's resolv.conf."""

    nameservers: tuple[str, ...] = ()
    search: tuple[str, ...] = ()
    options: tuple[str, ...] = ()


class Ulimit(Spec, frozen=True):
    """A process resource limit."""

    name: str = ""
    hard: Int64 = 0
    soft: Int64 = 0


JSON_FILE = "json-file"
"""The only driver whose files have no limit by default. `local` rotates by itself."""


class LogDriver(Spec, frozen=True):
    """A log driver and its options."""

    name: str = ""
    options: dict[str, str] = {}

    @property
    def is_unlimited(self) -> bool:
        """Whether a container's log file can grow without limit."""
        return self.name == JSON_FILE and "max-size" not in self.options


class SELinuxContext(Spec, frozen=True):
    """The SELinux label of the container's processes."""

    disable: bool = False
    user: str = ""
    role: str = ""
    type: str = ""
    level: str = ""


class SecurityProfile(Spec, frozen=True):
    """A seccomp or AppArmor mode: "default", "unconfined", "custom" (uses `profile`) or "disabled"."""

    mode: str = ""
    profile: bytes = b""


class Privileges(Spec, frozen=True):
    """Security options other than capabilities."""

    credential_spec: dict[str, Any] = {}
    selinux_context: SELinuxContext = msgspec.field(default=SELinuxContext(), name="SELinuxContext")
    seccomp: SecurityProfile = SecurityProfile()
    app_armor: SecurityProfile = SecurityProfile()
    no_new_privileges: bool = False


class ContainerSpec(Spec, frozen=True):
    """The container of a task. `command` is the entrypoint, `args` the arguments."""

    image: str = ""
    labels: dict[str, str] = {}
    command: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    hostname: str = ""
    env: tuple[str, ...] = ()
    dir: str = ""
    user: str = ""
    groups: tuple[str, ...] = ()
    tty: bool = msgspec.field(default=False, name="TTY")
    open_stdin: bool = False
    read_only: bool = False
    mounts: tuple[Mount, ...] = ()
    stop_signal: str = ""
    stop_grace_period: Int64 = 10 * SECOND
    healthcheck: Healthcheck | None = None
    hosts: tuple[str, ...] = ()
    dns_config: DNSConfig | None = msgspec.field(default=None, name="DNSConfig")
    isolation: str = ""
    init: bool | None = None
    sysctls: dict[str, str] = {}
    capability_add: tuple[str, ...] = ()
    capability_drop: tuple[str, ...] = ()
    ulimits: tuple[Ulimit, ...] = ()
    oom_score_adj: Int64 = 0
    secrets: tuple[SecretFile, ...] = ()
    configs: tuple[ConfigFile, ...] = ()
    privileges: Privileges = Privileges()

    @property
    def files(self) -> tuple[FileReference, ...]:
        """The container's secrets, followed by its configs."""
        return (*self.secrets, *self.configs)

    @property
    def settings(self) -> tuple[str, ...]:
        """The container's command, arguments and variables."""
        return (*self.command, *self.args, *self.env)

    @property
    def grace_seconds(self) -> float:
        """Seconds between the stop signal and SIGKILL (default 10)."""
        return self.stop_grace_period / SECOND

    @property
    def stop_time(self) -> int:
        """The longest time (ns) from the order to stop until SIGKILL, which includes the `pre_stop` hooks."""
        return self.stop_grace_period + int(pre_stop_timeout(self.labels, self.grace_seconds) * SECOND)
