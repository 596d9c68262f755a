"""Routes compared with Traefik and with a hand-written HAProxy: requests over TLS, memory and changes.

python -m tests.bench.routes [--rounds 5] [--seconds 3] [--routes 500] [--write]        (as root)
"""

import argparse
import http.client
import os
import random
import re
import time

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.lab import nodes
from swarmpy.pki import server_certs
from tests.bench import nginx
from tests.bench.results import OURS, Samples, table
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.traefik import import_traefik
from tests.report import Report, add_write_option

HOST, TRAEFIK, BY_HAND = "bench.test", "Traefik", "HAProxy by hand"
PORTS = {OURS: 443, TRAEFIK: 8443, BY_HAND: 9443}
PROXY_FILES = "/run/swarmpy-routes"
ROUTES_PER_SERVICE = 100
HAPROXY = """defaults
 mode http
 timeout connect 2s
 timeout client 5m
 timeout server 5m
frontend by-hand
 bind :{port} ssl crt {pem} alpn h2,http/1.1
 option forwardfor
 use_backend web if {{ req.hdr(host),field(1,:) -i {host} }}
backend web
 server web {server}
"""
TRAEFIK_FILE = f"""
http:
  routers: {{web: {{rule: "Host(`{HOST}`)", service: web, tls: {{}}}}}}
  services: {{web: {{loadBalancer: {{servers: [{{url: "http://tasks.web"}}]}}}}}}
tls:
  certificates: [{{certFile: /run/secrets/tls, keyFile: /run/secrets/tls}}]
"""


def start_proxies(cluster: Cluster) -> None:
    """All three run on m1, behind its routing mesh, with one certificate and one nginx on w1."""
    issued = server_certs.issue(*server_certs.create_ca("bench", time.time_ns()), HOST, time.time_ns())
    pem, config = cluster.lab.folder / "bench.pem", cluster.lab.folder / "by-hand.cfg"
    pem.write_text(issued.chain + issued.key)
    cluster.swarmpy("secret", "create", "tls", str(pem))
    cluster.swarmpy("config", "create", "routes.yaml", "-", stdin=TRAEFIK_FILE)
    cluster.swarmpy("network", "create", "--driver", "overlay", "back")
    create = ("service", "create", "--network", "back", "--update-monitor", "1ms", "--constraint")
    route = ("--route", f"{HOST},tls=secret:tls")
    cluster.swarmpy(*create, "node.hostname==w1", "--name", "web", *route, nginx.NGINX_1, seconds=120)
    files = ("--secret", "tls", "--config", "routes.yaml", "--publish", f"{PORTS[TRAEFIK]}:443")
    options = ("--entrypoints.tls.address=:443", "--providers.file.filename=/routes.yaml")
    image = import_traefik(cluster, "m1")
    cluster.swarmpy(*create, "node.hostname==m1", "--name", "traefik", *files, image, *options, seconds=120)
    # The mesh delivers a port without tasks to the ingress namespace itself.
    cluster.create("port", "--replicas", "0", "--publish", f"{PORTS[BY_HAND]}:1")
    written = cluster.exec_on("m1", "cat", f"{PROXY_FILES}/haproxy.cfg").stdout
    server = re.findall(r" server \S+ ([\d.]+:80)\b", written)[0]
    config.write_text(HAPROXY.format(port=PORTS[BY_HAND], pem=pem, host=HOST, server=server))
    enter = f'nsenter --net=/proc/$(cat {PROXY_FILES}/run/pid)/ns/net haproxy -W -D -f "$0"'
    cluster.exec_on("m1", "sh", "-c", enter, str(config))
    cluster.exec_on("c1", "sh", "-c", f"echo {cluster.lab.node('m1').address} {HOST} >> /etc/hosts")
    for who, port in PORTS.items():
        curl = ("curl", "-skf", "--noproxy", "*", f"https://{HOST}:{port}/")
        wait_until(lambda run=curl: cluster.exec_on("c1", *run, check=False).stdout, 60, f"{who} answers")


def memory(cluster: Cluster, node: str, pattern: str) -> float:
    """Return the MiB that the node's matching processes would take on a machine of their own.

    PSS would divide their files' pages among the lab's nodes, so those count in full, but only once.
    """
    script = 'for pid in $(pgrep -f "$0"); do cat /proc/$pid/smaps_rollup; done'
    text = cluster.exec_on(node, "sh", "-c", script, f"^[^ ]*{pattern}").stdout
    resident, anonymous, own = (
        list(map(int, re.findall(rf"^{field}:\s*(\d+)", text, re.MULTILINE)))
        for field in ("Rss", "Anonymous", "Pss_Anon")
    )
    return (sum(own) + max(map(int.__sub__, resident, anonymous, strict=False))) / 1024


def requests_per_second(cluster: Cluster, who: str, seconds: int) -> float:
    output = cluster.exec_on(
        "c1", "wrk", "-t1", "-c32", f"-d{seconds}s", f"https://{HOST}:{PORTS[who]}/"
    ).stdout
    assert "Non-2xx" not in output, output
    return float(re.findall(r"Requests/sec:\s*([\d.]+)", output)[0])


def add_routes(cluster: Cluster, count: int) -> None:
    """Each has a host and a certificate of its own."""
    for start in range(0, count, ROUTES_PER_SERVICE):
        numbers = range(start, min(count, start + ROUTES_PER_SERVICE))
        cluster.create(f"many{start}", *(f"--route=h{number}.test,tls=internal" for number in numbers))
    for node in (*cluster.managers, *cluster.workers):
        listed = ("grep", "-c", ".", f"{PROXY_FILES}/certificates.list")
        wait_until(
            lambda on=node, run=listed: int(cluster.exec_on(on, *run).stdout) > count, 180, "certificates"
        )
    time.sleep(3)


def seconds_until_live(cluster: Cluster, host: str) -> float:
    """From the start of the command until every node serves a new route."""

    def wait() -> None:
        for node in cluster.lab.members:
            while True:
                connection = http.client.HTTPConnection(node.address, timeout=30)
                connection.request("GET", "/", headers={"Host": host})
                status = connection.getresponse().status
                connection.close()
                if status == 200:
                    break
                assert time.monotonic() - started < 60, f"{node.name} answers {status}"
                time.sleep(0.02)

    client, started = nodes.require_running(cluster.lab, cluster.lab.node("c1")), time.monotonic()
    cluster.swarmpy("service", "update", "-d", "--route-add", f"{host},tls=off", "web")
    run_in_netns(f"/proc/{client.pid}/ns/net", wait)
    return time.monotonic() - started


def measure(cluster: Cluster, options: argparse.Namespace, samples: Samples) -> None:
    nginx.install_images(cluster)
    before = memory(cluster, "w2", "python.* daemon")
    start_proxies(cluster)
    patterns = {OURS: f"haproxy.*{PROXY_FILES}", TRAEFIK: "traefik ", BY_HAND: "haproxy.*by-hand"}
    for who, pattern in patterns.items():
        samples.add("idle proxy, one route: memory (MiB)", who, memory(cluster, "m1", pattern))
    growth = memory(cluster, "w2", "python.* daemon") - before
    samples.add("idle worker's daemon: memory added by the first overlay and route (MiB)", OURS, growth)
    for _ in range(options.rounds):
        for who in random.sample(list(PORTS), len(PORTS)):
            samples.add("requests per second", who, requests_per_second(cluster, who, options.seconds))
    add_routes(cluster, options.routes)
    for turn in range(options.rounds):
        seconds = seconds_until_live(cluster, f"new{turn}.test")
        samples.add(f"{options.routes} routes: one more is live on all nodes (s)", OURS, seconds)
        time.sleep(1)
    samples.add(
        f"idle proxy, {options.routes} routes: memory (MiB)", OURS, memory(cluster, "w2", patterns[OURS])
    )


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.routes", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3)
    parser.add_argument("--routes", type=int, default=500)
    add_write_option(parser)
    options, samples = parser.parse_args(), Samples()
    with Report("tests.bench.routes", write=options.write) as report:
        with temporary_lab(f"routes-{os.getpid()}", managers=1, workers=2) as lab:
            measure(Cluster(lab), options, samples)
        report.add(*table(samples.figures, TRAEFIK))


if __name__ == "__main__":
    main()
