"""Detects that the Engine's own firewall rules are gone. It creates them only when it starts."""

import asyncio
import json
import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from swarmpy.adapters.linux.netns import PROCESS_NETNS
from swarmpy.adapters.nftables import libnftables
from swarmpy.adapters.nftables.monitor import ObservationCache
from swarmpy.ports import NetworkError

_PID_FILE = Path("/run/docker.pid")
_LEGACY_TABLES = Path("/proc/thread-self/net/ip_tables_names")
_XTABLES_WAIT = "2"
"""Seconds to wait for the xtables lock."""
_TABLES = {"nat", "filter"}
"""Each has a chain DOCKER. `iptables-restore` replaces only the tables in its file, often just `filter`."""
_TABLE_WITH_CHAIN = re.compile(r"^table ip (\w+) \{\n(?:\t.*\n|\n)*?\tchain DOCKER ", re.MULTILINE)
_NATIVE_TABLE = re.compile(r"^table ip docker-bridges ", re.MULTILINE)
"""What the Engine's nftables backend creates instead."""
_KEY = "intact"


class EngineRules:
    """Looks for the rules again only after the kernel has reported a change. iptables-legacy reports none."""

    def __init__(self) -> None:
        self._cache = ObservationCache()
        self._is_expected = False
        """Whether the Engine should have rules. If its settings cannot be read: whether it has had any."""

    async def are_missing(self, *, fresh: bool) -> bool | None:
        """See `PathProber.lacks_engine_rules`."""
        if not fresh and self._cache.lookup(_KEY):
            return False
        try:
            return await asyncio.to_thread(self._inspect)
        except OSError, NetworkError:
            return None

    def _inspect(self) -> bool:
        checkpoints = self._cache.checkpoints(PROCESS_NETNS)
        is_present = has_rules()
        if is_present:
            self._is_expected = True
        else:
            with suppress(OSError, ValueError):  # the Engine is not running, or has another PID file
                command = Path(f"/proc/{int(_PID_FILE.read_text())}/cmdline").read_text().split("\0")
                if "dockerd" in command[0]:
                    self._is_expected = manages_firewall(command)
        is_missing = self._is_expected and not is_present
        self._cache.store(_KEY, checkpoints, "" if is_missing else _KEY)
        return is_missing


def has_rules() -> bool:
    """Return whether any backend has the Engine's NAT and filter chains. Raises OSError or NetworkError."""
    if all(map(_has_legacy_chain, _TABLES)):
        return True
    chains = libnftables.run("list chains ip\n")
    return bool(_NATIVE_TABLE.search(chains)) or _TABLES.issubset(_TABLE_WITH_CHAIN.findall(chains))


def _has_legacy_chain(table: str) -> bool:
    if not _LEGACY_TABLES.exists() or table not in _LEGACY_TABLES.read_text().split():
        return False  # asking for the table would create it
    path = os.defpath + ":/usr/sbin:/sbin"
    program = shutil.which("iptables-legacy", path=path) or shutil.which("iptables", path=path) or "iptables"
    command = [program, "-w", _XTABLES_WAIT, "-t", table, "-S", "DOCKER"]
    status = subprocess.run(command, capture_output=True, check=False).returncode
    if status not in (0, 1):  # 4: the xtables lock is held
        raise NetworkError(f"{program} exited with {status}")
    return status == 0


def manages_firewall(command: Sequence[str]) -> bool:
    """Return a dockerd's `iptables` setting, which its API does not show. Raises OSError or ValueError."""
    file = Path("/etc/docker/daemon.json")
    for word, following in zip(command, [*command[1:], ""], strict=True):
        flag, _, value = word.partition("=")
        if flag == "--iptables":
            return value.lower() not in ("0", "f", "false")
        if flag == "--config-file":
            file = Path(value or following)
    text = file.read_text() if file.exists() else ""
    config = json.loads(text.strip() or "{}")
    return isinstance(config, dict) and config.get("iptables") is not False
