"""Processes whose files an update has replaced: what needrestart does to them, and what the doctor says."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests import needrestart
from tests.cli.ssh.server import write_script
from tests.conventions import ROOT
from tests.host.machines import BARE, installed

UNITS = """
mount -t tmpfs tmpfs /run
in_unit() { echo "0::/system.slice/$2.service" >/run/cgroup.$1; mount --bind /run/cgroup.$1 /proc/$1/cgroup; }
start() { cp /bin/sleep /run/$1; /run/$1 600 & until [ /proc/$!/exe -ef /run/$1 ]; do sleep 0.01; done; in_unit $! $2; }
update() { cp $1 $1.dpkg-new; mv $1.dpkg-new $1; }
"""
"""Shell functions that start a program as part of a systemd unit, and replace a file as dpkg does."""
DAEMON = """
import ctypes, http.server, json, socketserver
ctypes.CDLL("/run/libz.so.1")
class Status(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        node = {"state": "inactive", "manager": False, "error": "", "managers": []}
        body = json.dumps({"version": "1", "node": node}).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n%s" % (len(body), body))
server = socketserver.UnixStreamServer("/run/api.sock", Status)
open("/run/ready", "w").close()
server.serve_forever()
"""


def isolated(script, *arguments):
    """Run a script that sees none of the host's processes, nor its /run, where systemd listens."""
    unshare = ["unshare", "--mount", "--net", "--pid", "--fork", "--mount-proc", "--kill-child"]
    command = [*unshare, "bash", "-ec", f"{UNITS}{script}\nexit", "bash", *arguments]
    return subprocess.check_output(command, cwd=ROOT, stdin=subprocess.DEVNULL, text=True)


@pytest.mark.root
@pytest.mark.needrestart
def test_needrestart_restarts_other_services_but_not_the_daemon(tmp_path):
    shutil.copytree(needrestart.UNPACKED / "etc", tmp_path / "etc")
    for path, text in installed(BARE).files.items():
        if path.is_relative_to("/etc/needrestart"):
            (tmp_path / path.relative_to("/")).write_text(text)
    write_script(tmp_path / "bin/systemctl", f'[ "$1" != restart ] || echo "$@" >>{tmp_path}/calls')
    isolated(f"""
        mount --bind {tmp_path}/etc /etc
        mkdir -p /run/systemd/system
        for name in swarmpy docker cron swarmpy-exporter; do start $name $name; update /run/$name; done
        PATH={tmp_path}/bin:$PATH {needrestart.command()} -l -r a""")
    assert (tmp_path / "calls").read_text() == "restart cron.service swarmpy-exporter.service\n"


@pytest.mark.root
def test_the_doctor_names_the_daemon_and_its_helpers_once_their_files_are_replaced():
    library = next(Path("/usr").glob("lib*/**/libz.so.1"))
    script = f"""
        cp {library} /run
        {sys.executable} -c "$1" &
        in_unit $! swarmpy
        until [ -e /run/ready ]; do sleep 0.01; done
        start wireguard-go swarmpy; start haproxy swarmpy; start cron cron
        doctor() {{ {sys.executable} -m swarmpy -H unix:///run/api.sock doctor --format json || true; }}
        doctor
        update /run/libz.so.1; update /run/wireguard-go; update /run/cron
        doctor"""
    before, after = (
        [item["message"] for item in json.loads(line)["findings"] if item["check"] == "updates"]
        for line in isolated(script, DAEMON).splitlines()
    )
    assert before == []
    assert after == [
        "the daemon still runs files that an update has replaced: /run/libz.so.1",
        "wireguard-go still runs files that an update has replaced: /run/wireguard-go",
    ]
