"""A bad night in a lab with three managers and a worker, under steady requests to a followed stack."""

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

from swarmpy.lab import lab as labs
from swarmpy.lab.layout import CLIENT
from tests.e2e.cluster import WEB_1, wait_until
from tests.features.git.lab_site import Site

CRASHES = 20
FIRST_CRASH = "FATAL: order 4711 has no currency"
VIA = "m2"
"""A manager that stays up."""
COMPOSE = """
x-service: &service {image: "%s", stop_grace_period: 1s}
services:
  web:
    <<: *service
    environment: {STATUS: "%s"}
    command: [sh, /web.sh]
    configs: [web.sh]
    deploy:
      replicas: 3
      labels: {io.swarmpy.routes: "host=shop.test,tls=off"}
      resources: {limits: {memory: 16M}}
  queue:
    <<: *service
    command: [sh, /queue.sh]
    configs: [queue.sh]
    volumes: [queue:/data]
    deploy:
      restart_policy: {delay: 100ms}
      placement: {constraints: [node.hostname == m2]}
  reports:
    <<: *service
    command: [sh, /reports.sh]
    configs: [reports.sh]
    deploy:
      resources: {limits: {memory: 32M}}
      placement: {constraints: [node.hostname == w1]}
volumes: {queue: {}}
configs: {web.sh: {file: web.sh}, queue.sh: {file: queue.sh}, reports.sh: {file: reports.sh}}
"""
SCRIPTS = {
    # Only the checkout fails in the bad release, so that its tasks pass their readiness probes.
    "web.sh": """
cat > /www/cgi-bin/checkout <<'END'
#!/bin/sh
[ -z "$BROKEN" ] || echo "checkout: no tax rate for this region" > /proc/1/fd/2
STATUS=$BROKEN exec /www/cgi-bin/index.cgi
END
chmod +x /www/cgi-bin/checkout
BROKEN=$STATUS STATUS= exec /bin/serve
""",
    "queue.sh": f"""
until [ -e /data/crashes ]; do sleep 1; done
count=$(wc -l < /data/crashes)
[ $count -lt {CRASHES} ] || {{ echo "lock expired, resuming"; exec sleep 1000000; }}
echo >> /data/crashes
[ $count = 0 ] && echo "{FIRST_CRASH}" || echo "cannot start: the queue is locked"
exit 3
""",
    "reports.sh": """
while sleep 1; do
  echo "report finished at $(date +%s)"
  [ ! -e /yearly ] || { rm /yearly; echo "loading the yearly report"; tail /dev/zero; }
done
""",
}
CLIENT_PROGRAM = """
import http.client, math, os, sys, time
end = time.time() + int(sys.argv[2])
while time.time() < end and not os.path.exists(sys.argv[3]):
    connection = http.client.HTTPConnection(sys.argv[1], timeout=30)
    try:
        connection.request("GET", "/cgi-bin/checkout", headers={"Host": "shop.test"})
        print(connection.getresponse().status, flush=True)
    except (OSError, http.client.HTTPException):
        print(0, flush=True)
    connection.close()
    time.sleep(0.15 + 0.05 * math.sin(time.time() / 150))
"""


class Night:
    """`times` has the Unix times between which each event was caused, and `statuses` what the client got."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.cluster = site.cluster
        self.times: dict[str, tuple[float, float]] = {}
        self.statuses: list[int] = []
        self.bad_commit = ""

    def cli(self, *args: str) -> str:
        return self.cluster.swarmpy(*args, node=VIA, check=False).stdout

    def entries(self, *args: str) -> list[dict]:
        return json.loads(self.cli("explain", "--since", "1h", "--json", *args) or "{}").get("entries", [])

    def run(self) -> None:
        self.deploy()
        with self.requests():
            self.crash_loop()
            self.kill_for_memory()
            self.bad_release()
            self.lose_node()
            self.lose_leader()

    def deploy(self) -> None:
        self.site.project.push("Open the shop", {"compose.yaml": COMPOSE % (WEB_1, ""), **SCRIPTS})
        self.site.run("grant", "add", "shop", "host=shop.test", "managers")
        self.site.follow("shop")

    @contextmanager
    def requests(self, seconds: int = 900) -> Iterator[None]:
        lab = self.cluster.lab
        stop = self.site.project.folder / "stop"
        program = [sys.executable, "-c", CLIENT_PROGRAM, lab.node(VIA).address, str(seconds), str(stop)]
        output = self.site.project.folder / "statuses"
        with output.open("w") as file:
            client = subprocess.Popen(labs.node_command(lab, lab.node(CLIENT), program), stdout=file)
        try:
            yield
        finally:
            stop.touch()
            client.wait()
            self.statuses = list(map(int, output.read_text().split()))

    @contextmanager
    def _causing(self, kind: str, text: str) -> Iterator[None]:
        started = time.time()
        yield

        def is_listed() -> bool:
            time.sleep(3)
            return any(entry["kind"] == kind and text in entry["text"] for entry in self.entries())

        wait_until(is_listed, 150, f"the timeline has {kind}: {text}")
        self.times[kind] = (started, time.time())

    def crash_loop(self) -> None:
        with self._causing("task-failed", f"{CRASHES} tasks"):
            self.cli("exec", "shop_queue", "touch", "/data/crashes")

    def kill_for_memory(self) -> None:
        with self._causing("out-of-memory", "killed"):
            self.cli("exec", "shop_reports", "touch", "/yearly")

    def bad_release(self) -> None:
        with self._causing("release", "(rollback to 1) succeeded"):
            self.bad_commit = self.site.project.push(
                "Add regional taxes", {"compose.yaml": COMPOSE % (WEB_1, "500")}
            )

    def lose_node(self) -> None:
        with self._causing("node-down", "went down"):
            self.cluster.kill("w1", "node")

    def lose_leader(self) -> None:
        assert self.cluster.leader() == "m1"
        with self._causing("leader", "m1 stopped responding"):
            self.cluster.kill("m1", "node")
        wait_until(lambda: self.cli("explain", "--since", "1h", "m1").count("went down"), 60, "m1 is down")

    def restart_old_leader(self) -> None:
        """Only the worker is lost for good. Its logs have one copy, which this manager may hold."""
        with self._causing("node-changed", "came back"):
            self.cluster.start("m1", "node")
