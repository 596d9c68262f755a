"""Container settings that the Engine has and a service's spec lacks, as container labels."""

import re
from collections.abc import Callable, Mapping
from typing import NamedTuple

from swarmpy.model.labels.registry import PREFIX, LabelError

DEFAULT_CPU_SHARES = 1024


class Option(NamedTuple):
    """A setting. `key` is its Compose key, and `field` its path in the Engine's create request."""

    key: str
    field: str
    pattern: str
    advice: str
    reaches_node: Callable[[str], bool]
    """Whether a valid value gives the container access to some resource of its node, and so needs a grant."""

    @property
    def label(self) -> str:
        """The container label."""
        return PREFIX + self.key.replace("_", "-")

    def accepts(self, text: str) -> bool:
        """Return whether `text` is a valid value."""
        return re.fullmatch(self.pattern, text, re.ASCII) is not None


CGROUP = Option(
    "cgroup", "HostConfig.CgroupnsMode", "host|private", "use host or private", lambda text: text == "host"
)
SOFT_MEMORY_LIMIT = Option(
    "mem_reservation", "HostConfig.MemoryReservation", r"[1-9][0-9]{0,17}", "use bytes", lambda _: False
)
OPTIONS = (
    Option("pid", "HostConfig.PidMode", "host", "use host", bool),
    Option(
        "ipc", "HostConfig.IpcMode", "host|none|shareable", "use host or none", lambda text: text == "host"
    ),
    Option("uts", "HostConfig.UTSMode", "host", "use host", bool),
    CGROUP,
    Option("userns_mode", "HostConfig.UsernsMode", "host", "use host", bool),
    Option("runtime", "HostConfig.Runtime", r"\w[\w.-]{0,99}", "name a runtime of the Engine", bool),
    Option(
        "cpu_shares",
        "HostConfig.CpuShares",
        r"[2-9]|[1-9][0-9]{1,4}",
        "use a number from 2 to 99999",
        lambda text: int(text) > DEFAULT_CPU_SHARES,
    ),
    Option("domainname", "Domainname", r"[\w.-]{1,64}", "use a DNS name", lambda _: False),
    SOFT_MEMORY_LIMIT,
)


def check(labels: Mapping[str, str]) -> None:
    """Validate a container spec's labels. Raises LabelError."""
    for option in OPTIONS:
        if option.label in labels and not option.accepts(labels[option.label]):
            text = labels[option.label][:200]
            raise LabelError(option.label, f"invalid label {option.label}={text}: {option.advice}")


def options_of(labels: Mapping[str, str]) -> dict[Option, str]:
    """Return the settings with their values. An older version may have stored an invalid one."""
    return {one: labels[one.label] for one in OPTIONS if one.accepts(labels.get(one.label, ""))}
