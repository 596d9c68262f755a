"""Forward authentication compared with Traefik's: requests a second, and the proxy's CPU time for each.

python -m tests.bench.forward_auth [--rounds 5] [--seconds 3] [--write]        (as root)

Both proxies run in one network namespace, ask the same service, and pass one header to the same application.
An HAProxy with fixed answers is both of those.
"""

import argparse
import asyncio
import os
import random
import re
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from swarmpy.features.routes.adapter.proxy import runtime
from swarmpy.features.routes.adapter.proxy.process import MasterProcess
from swarmpy.features.routes.adapter.proxy.proxy import HAProxy
from tests.bench.results import OURS, Samples, table
from tests.contracts.authenticators import PORT, asking
from tests.plugins.prerequisites import TRAEFIK
from tests.report import Report, add_write_option

THEIRS = "Traefik"
PORTS = {OURS: 80, THEIRS: 8080}
ROUTE = f"a.test,port=8001,tls=off,forward-auth=http://auth:{PORT}/ Remote-User"
SERVICES = f"""defaults
 mode http
 timeout client 1m
frontend auth
 bind 127.0.0.1:{PORT}
 http-request return status 200 hdr Remote-User ann if {{ req.cook(session) -m str ok }}
 http-request deny
frontend web
 bind 127.0.0.1:8001
 http-request return status 200 content-type text/plain string hello if {{ req.hdr(remote-user) -m str ann }}
 http-request deny
"""
TRAEFIK_FILE = f"""
http:
  routers: {{web: {{rule: "Host(`a.test`)", service: web, middlewares: [auth]}}}}
  services: {{web: {{loadBalancer: {{servers: [{{url: "http://127.0.0.1:8001"}}]}}}}}}
  middlewares:
    auth: {{forwardAuth: {{address: "http://127.0.0.1:{PORT}/", authResponseHeaders: [Remote-User]}}}}
"""
HEADERS = ("-H", "Host: a.test", "-H", "Cookie: session=ok")


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def load(enter: list[str], who: str, pid: int, seconds: int, samples: Samples) -> None:
    before = cpu_seconds(pid)
    wrk = ["wrk", "-t1", "-c32", f"-d{seconds}s", *HEADERS, f"http://127.0.0.1:{PORTS[who]}/"]
    output = subprocess.check_output([*enter, *wrk], text=True)
    assert "Non-2xx" not in output, output
    requests = int(re.findall(r"(\d+) requests in", output)[0])
    samples.add("requests per second", who, float(re.findall(r"Requests/sec:\s*([\d.]+)", output)[0]))
    samples.add("the proxy's CPU per request (µs)", who, (cpu_seconds(pid) - before) / requests * 1e6)


async def start_ours(namespace: Path, directory: Path) -> int:
    """Return the worker's PID."""
    await HAProxy(directory).apply(str(namespace), asking(ROUTE))
    return runtime.parse_workers(await runtime.ask(MasterProcess(directory).socket, "show proc"))[0]


def measure(stack: ExitStack, options: argparse.Namespace, samples: Samples) -> None:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    folder.chmod(0o755)
    (namespace := folder / "net").touch()
    subprocess.run(["unshare", f"--net={namespace}", "ip", "link", "set", "lo", "up"], check=True)
    stack.callback(subprocess.run, ["umount", namespace], check=True)
    enter = ["nsenter", f"--net={namespace}"]

    def start(*command: object) -> int:
        process = stack.enter_context(
            subprocess.Popen([*enter, *map(str, command)], stdout=subprocess.DEVNULL)
        )
        stack.callback(process.kill)
        return process.pid

    (folder / "services.cfg").write_text(SERVICES)
    (folder / "routes.yaml").write_text(TRAEFIK_FILE)
    start("haproxy", "-q", "-f", folder / "services.cfg")
    flags = [f"--entrypoints.web.address=:{PORTS[THEIRS]}", f"--providers.file.filename={folder}/routes.yaml"]
    stack.callback(MasterProcess(folder / "routes").remove)
    pids = {
        THEIRS: start(TRAEFIK, *flags, "--global.checknewversion=false"),
        OURS: asyncio.run(start_ours(namespace, folder / "routes")),
    }
    for port in PORTS.values():
        curl = ["curl", "-sf", "--noproxy", "*", "--retry", "60", "--retry-all-errors", "--retry-delay", "1"]
        subprocess.check_output([*enter, *curl, *HEADERS, f"http://127.0.0.1:{port}/"])
    for _ in range(options.rounds):
        for who in random.sample(list(PORTS), len(PORTS)):
            load(enter, who, pids[who], options.seconds, samples)
            time.sleep(0.5)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.forward_auth", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3)
    add_write_option(parser)
    options, samples = parser.parse_args(), Samples()
    with Report("tests.bench.forward_auth", write=options.write) as report:
        with ExitStack() as stack:
            measure(stack, options, samples)
        report.add(*table(samples.figures, THEIRS))


if __name__ == "__main__":
    main()
