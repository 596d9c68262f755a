"""Keeps the whole configuration in the proxy's directory, and writes only the files that change. Blocking."""

import os
from typing import NamedTuple

from swarmpy.adapters.linux.meminfo import read_memory
from swarmpy.features.routes.adapter.proxy import certificates, hosts
from swarmpy.features.routes.adapter.proxy.config import Renderer
from swarmpy.features.routes.adapter.proxy.process import MasterProcess
from swarmpy.features.routes.adapter.proxy.syntax import PAGE_PREFIX
from swarmpy.model.routes import ProxyConfig


class Written(NamedTuple):
    """What the files hold."""

    config: ProxyConfig
    generation: str
    certificates: certificates.StoredCertificates
    host_maps: hosts.Maps


class ConfigWriter:
    """Writes the proxy's files. The first write, and the first after a failure, assumes nothing about the
    directory and writes every file.
    """

    def __init__(self, process: MasterProcess) -> None:
        self._process = process
        self._renderer = Renderer(str(process.directory))
        self._last: tuple[Written, dict[str, str]] | None = None
        """The last result, and its files by name."""

    def forget(self) -> None:
        """Write everything the next time."""
        self._last = None

    def write(self, config: ProxyConfig, epoch: float) -> Written:
        """Bring the files up to date. See `config.holds` for `epoch`. Raises OSError or ProxyError."""
        process = self._process
        last, present = self._last or (None, {})
        self._last = None
        if last and last.config.certificates == config.certificates:
            stored = last.certificates
        elif config.certificates:
            stored = certificates.store(process, config.certificates)
        else:
            stored = certificates.load(process)
        rendered = self._renderer.render(
            config,
            certificates.with_placeholder(process, stored),
            stored.thumbprint,
            ipv6=os.path.exists("/proc/net/if_inet6"),
            epoch=epoch,
            memory=read_memory().total,
        )
        is_reload = last is None or last.generation != rendered.generation
        if is_reload:
            for name, content in rendered.pages.items():
                process.write(name, content)
        for name, text in rendered.files.items():
            if is_reload or text != present[name]:
                process.write(name, text.encode())
        if is_reload:
            for path in process.directory.glob(f"{PAGE_PREFIX}*"):
                if path.name not in rendered.pages:
                    path.unlink()
        self._last = Written(config, rendered.generation, stored, rendered.host_maps), rendered.files
        return self._last[0]
