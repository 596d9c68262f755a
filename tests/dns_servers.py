"""Servers with the zone example.test: BIND, PowerDNS, and moto as Route 53."""

import base64
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
from contextlib import closing, contextmanager
from pathlib import Path

import requests

from tests.restic_servers import free_ports, serving

ZONE = "example.test"
SECRET = base64.b64encode(b"a secret that only the test uses").decode()
NAMED_CONF = """
options {{
    directory "{directory}"; listen-on port {port} {{ {address}; }}; listen-on-v6 {{ none; }};
    recursion no; notify no; dnssec-validation no; pid-file none; session-keyfile none;
}};
controls {{ }};
key writer {{ algorithm hmac-sha256; secret "{secret}"; }};
key reader {{ algorithm hmac-sha256; secret "{secret}"; }};
zone "example.test" {{ type primary; file "zone"; update-policy {{ grant writer zonesub ANY; }}; }};
"""


@contextmanager
def bind(address, port, enter=()):
    """Run BIND behind the command prefix `enter`. AppArmor lets it write only in its own directories."""
    with tempfile.TemporaryDirectory(dir="/var/cache/bind") as name:
        config, log = Path(name, "named.conf"), Path(name, "log")
        config.write_text(NAMED_CONF.format(directory=name, address=address, port=port, secret=SECRET))
        Path(name, "zone").write_text("$TTL 60\n@ SOA ns root 1 60 60 60 60\n@ NS ns\nns A 127.0.0.1\n")
        command = [*enter, shutil.which("named"), "-g", "-n", "1", "-c", config]
        with log.open("w") as output, subprocess.Popen(command, stderr=output) as server:
            try:
                while " running\n" not in log.read_text():
                    assert server.poll() is None, log.read_text()
                    time.sleep(0.05)
                yield
            finally:
                server.kill()


@contextmanager
def powerdns(directory):
    """Yield the URL of the API, and the DNS port."""
    api, port = free_ports("127.0.0.1", 2)
    with closing(sqlite3.connect(directory / "zones")) as database:
        database.executescript(Path("/usr/share/pdns-backend-sqlite3/schema/schema.sqlite3.sql").read_text())
    settings = (
        "no-config", "launch=gsqlite3", "gsqlite3-database=zones", "socket-dir=.", "security-poll-suffix=",
        "local-address=127.0.0.1", f"local-port={port}", "api=yes", f"api-key={SECRET}", f"webserver-port={api}",
    )  # fmt: skip
    url = f"http://127.0.0.1:{api}"
    with serving(["pdns_server", *(f"--{item}" for item in settings)], directory, "127.0.0.1", api):
        zone = {"name": f"{ZONE}.", "kind": "Master", "nameservers": []}
        reply = requests.post(
            f"{url}/api/v1/servers/localhost/zones", json=zone, headers={"X-API-Key": SECRET}
        )
        reply.raise_for_status()
        yield url, port


@contextmanager
def moto(directory):
    """Yield the URL of the API, which has no zone yet."""
    (port,) = free_ports("127.0.0.1", 1)
    command = [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(port)]
    with serving(command, directory, "127.0.0.1", port):
        yield f"http://127.0.0.1:{port}"
