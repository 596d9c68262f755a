"""Pebble, Let's Encrypt's test CA, with a DNS server for it that resolves every name to one address."""

import json
import subprocess
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from swarmpy.lab.layout import REGISTRY, Lab
lazy from swarmpy.pki import server_certs

LIFETIME = 90 * 24 * 3600
"""The lifetime of the certificates that Pebble issues, in seconds."""


@dataclass(frozen=True, slots=True)
class Pebble:
    """The files and addresses of one Pebble, whose state is in memory only.

    `name` must resolve to `address`. It validates HTTP-01 at `http_port` of `target`.
    """

    folder: Path
    name: str
    address: str
    target: str
    port: int = 14000
    management_port: int = 15000
    dns_port: int = 8053
    dns_management_port: int = 8055
    http_port: int = 80

    @property
    def directory(self) -> str:
        """The value for `--acme-directory`."""
        return f"https://{self.name}:{self.port}/dir"

    @property
    def ca_file(self) -> Path:
        """The value for `--acme-ca-file`: the root of Pebble's own server certificate."""
        return self.folder / "pebble-ca.pem"

    @property
    def root_url(self) -> str:
        """Where Pebble serves the root of the certificates that it issues, which is new at each start."""
        return f"https://{self.name}:{self.management_port}/roots/0"

    def prepare(
        self, lifetime: int = LIFETIME, bindings: Mapping[str, str] | None = None
    ) -> dict[str, list[str]]:
        """Write the configuration, and return the commands to run by component.

        With `bindings`, HMAC keys by their ID, accounts need an external account binding.
        """
        server = self.folder / "pebble-server.pem"
        config = self.folder / "pebble.json"
        if not server.exists():
            cert, key = server_certs.create_ca("swarmpy lab", time.time_ns())
            issued = server_certs.issue(cert, key, self.name, time.time_ns())
            self.ca_file.write_text(cert)
            server.write_text(issued.chain + issued.key)
        settings = {
            "listenAddress": f"{self.address}:{self.port}",
            "managementListenAddress": f"{self.address}:{self.management_port}",
            "certificate": str(server),
            "privateKey": str(server),
            "httpPort": self.http_port,
            "certificateValidityPeriod": lifetime,
            "externalAccountBindingRequired": bool(bindings),
            "externalAccountMACKeys": bindings or {},
        }
        config.write_text(json.dumps({"pebble": settings}))
        dns = f"{self.address}:{self.dns_port}"
        return {
            "pebble-dns": [
                *("pebble-challtestsrv", "-http01=", "-https01=", "-tlsalpn01=", *_dns_flags(dns)),
                *("-defaultIPv6=", f"-defaultIPv4={self.target}"),
                f"-management={self.address}:{self.dns_management_port}",
            ],
            "pebble": ["env", "PEBBLE_VA_NOSLEEP=1", "pebble", f"-config={config}", f"-dnsserver={dns}"],
        }


def _dns_flags(address: str) -> list[str]:
    """Return the flags that serve plain DNS alone. They differ between Pebble's releases."""
    usage = subprocess.run(["pebble-challtestsrv", "-help"], capture_output=True, text=True, check=False)
    offered = usage.stderr.split()
    flags = [f"-dns01={address}" if "-dns01" in offered else f"-dnsserver={address}"]
    if "-doh" in offered:
        flags.append("-doh=")
    return flags


def of_lab(lab: Lab) -> Pebble:
    """Return the Pebble on the lab's registry machine.

    Its DNS server resolves every name to the first manager.
    """
    node = lab.node(REGISTRY)
    return Pebble(lab.node_dir(node), "registry", node.address, lab.members[0].address)
