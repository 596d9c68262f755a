"""Updates, drains and new ports that would do harm which the same project does not meet under Compose."""

import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from tests.e2e.cluster import WEB_1, WEB_2, wait_until
from tests.e2e.host_programs import sshd
from tests.e2e.monitoring import webhook
from tests.e2e.outsider import Outsider
from tests.e2e.private_labs import new_lab
from tests.e2e.route_requests import ROUTE, get, wait_served
from tests.webhook import serving

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(900)]

BUSYBOX = "registry:5000/busybox"
MIGRATE = (
    'if [ "$$VERSION" = 2 ]; then test ! -e /data/lock || exit 1; touch /data/lock; end=$$(($$(date +%s) + 150)); '
    "while [ $$(date +%s) -lt $$end ]; do echo row >/data/rows; sleep 1; done; rm /data/lock; fi; exec /bin/serve"
)
"""Like Ghost, version 2 never starts again if it is stopped during its migration."""
LISTEN_WAIT = {"io.swarmpy.listen-wait": "60s"}
HANG = 'if [ "$$VERSION" = 2 ]; then exec sleep 9999; fi; exec /bin/serve'
AWAIT_DATABASE = 'if [ "$$VERSION" = 2 ]; then sleep 170; fi; exec /bin/serve'
BUSY = "while :; do echo row >/data/rows; sleep 1; done"
COSTLY_CHECK = "head -c 30000000 /dev/zero | md5sum >/data/check; wget -qO- http://127.0.0.1/"


def stack_file(path, **services):
    volumes = {name: None for name in services if "volumes" in services[name]}
    path.write_text(yaml.safe_dump({"services": services, "volumes": volumes}))
    return str(path)


def deployer(cluster, folder, *stacks):
    cluster.swarmpy("swarm", "update", "--api-port", "2376")
    flags = [f"--stack={name}" for name in stacks]
    token = cluster.swarmpy("user", "create", "ci", "--role=deployer", *flags).stdout.strip()
    return Outsider(cluster, folder, token, "m1")


def test_a_migration_gets_its_time_and_a_hang_does_not(tmp_path):
    def writer(name, image, script, **keys):
        common = {"volumes": [f"{name}:/data"], "stop_grace_period": "1s"}
        return {"image": image, "command": ["sh", "-c", script], **common, **keys}

    def on(node):
        return {"deploy": {"placement": {"constraints": [f"node.hostname=={node}"]}}}

    def deploy(stack, image, code=0):
        client = {"depends_on": ["db"], **on("m1")}
        check = {"test": "wget -qO- http://127.0.0.1/"}
        services = {
            "blog": writer("blog", image, MIGRATE, healthcheck=check),
            "wiki": writer("wiki", image, MIGRATE, deploy={"labels": LISTEN_WAIT}, **{"x-routes": [ROUTE]}),
        }
        services["shop"] = writer("shop", image, AWAIT_DATABASE, healthcheck=check, **client)
        services["db"] = writer("db", BUSYBOX, BUSY, **on("w1"))
        if stack == "hung":
            services = {
                "app": writer("app", image, HANG, healthcheck={"test": COSTLY_CHECK}, **client),
                "db": writer("db", BUSYBOX, "exec sleep 9999", **on("w1")),
            }
        file = stack_file(tmp_path / f"{stack}.yaml", **services)
        done = ci.swarmpy("stack", "deploy", "--detach=false", "-c", file, stack, code=code, seconds=600)
        print(done.stdout, done.stderr)
        return done.stdout + done.stderr

    with new_lab("migration", workers=1) as cluster, serving(webhook(cluster)) as hook:
        cluster.swarmpy("notify", "add", hook.url)
        ci = deployer(cluster, tmp_path, "site", "hung")
        cluster.swarmpy("grant", "add", "site", "host=shop.test", "managers")
        cluster.swarmpy("grant", "add", "hung", "managers")
        with ThreadPoolExecutor() as pool:
            list(pool.map(deploy, ("site", "hung"), (WEB_1, WEB_1)))
            site, hung = pool.map(deploy, ("site", "hung"), (WEB_2, WEB_2), (0, 1))
        print(*hook.messages, sep="\n")
        assert "unhealthy container" in hung
        for wait in ("its health check fails", "nothing listens on TCP port 80 yet"):
            assert re.search(f"slow to start: .*{wait}.*'swarmpy stack rollback site'", site)
        assert any("'swarmpy stack rollback site'" in one["message"] for one in hook.messages)
        assert "version=2" in get(cluster, "m1")


def test_a_programs_port_is_refused_until_it_stops(tmp_path):
    def deploy(*ports, code=0):
        web = {"image": WEB_1, "ports": list(ports), "deploy": {"update_config": {"monitor": "1ms"}}}
        file = stack_file(tmp_path / "compose.yaml", web=web)
        return ci.swarmpy("stack", "deploy", "--detach=false", "-c", file, "site", code=code).stderr

    with new_lab("ports", workers=0) as cluster:
        ci = deployer(cluster, tmp_path, "site")
        cluster.swarmpy("grant", "add", "site", "port=2222", "port=2223")
        deploy("2222:80")
        deploy("2223:80")
        with sshd(cluster, "m1", "2222", "2223", "2224"):
            wait_until(lambda: "sshd" in cluster.swarmpy("explain", "site_web").stdout, 40, "it is reported")
            assert "port 2222/tcp is used by program sshd on node m1" in deploy("2222:80", code=1)
            assert "sshd" not in deploy("2224:80", code=1), "the grant is missing"
            for command in (
                ("create", "-p", "2222:80", WEB_1),
                ("update", "--publish-add=2222:80", "site_web"),
            ):
                assert "host_ip" in cluster.swarmpy("service", *command, check=False).stderr
            assert len(cluster.swarmpy("service", "ls", "-q").stdout.split()) == 1
            done = ci.swarmpy("stack", "rollback", "--detach=false", "site")
            assert "also used by program sshd" in done.stderr
            deploy("2222:80")
        deploy("2223:80")


def test_a_drain_fails_for_a_lost_service_or_a_lost_request():
    def drain(node, *flags):
        with ThreadPoolExecutor(1) as pool:
            words = ("node", "update", "--availability", "drain", "--wait", *flags, node)
            draining = pool.submit(cluster.swarmpy, *words, check=False, seconds=180)
            statuses = set()
            while not draining.done():
                statuses.add(get(cluster, "m1")[-3:])
                time.sleep(0.2)
        done = draining.result()
        print(done.stdout, done.stderr, statuses)
        cluster.swarmpy("node", "update", "--availability", "active", node)
        return done.returncode, done.stderr, statuses

    def home():
        return cluster.wait_running("shop", 1, seconds=90)[0]["Node"]

    with new_lab("drain", workers=1) as cluster:
        slow = ("sh", "-c", "sleep 6; exec /bin/serve")
        cluster.create("shop", "--route", ROUTE, "--mount", "src=data,dst=/data", command=slow)
        home()
        wait_served(cluster)
        code, _, statuses = drain(home())
        assert (code, statuses) == (0, {"200"})

        cluster.swarmpy("service", "update", "--route-add", f"{ROUTE},hold-timeout=2s", "shop")
        cluster.create("pinned", "--constraint", f"node.hostname=={home()}")
        cluster.create("agent", "--mode", "global")
        cluster.wait_running("pinned", 1)
        cluster.wait_running("agent", 2)
        code, errors, statuses = drain(home())
        assert (code, statuses) == (1, {"200", "503"})
        assert re.findall(r"service (\w+) has no task left", errors) == ["pinned"]
        assert re.search(r"\d+ held requests? to service shop failed", errors)
        cluster.wait_running("pinned", 1)

        cluster.swarmpy("service", "rm", "pinned")
        code, errors, _ = drain(home(), "--move-volumes")
        assert (code, "to service shop failed" in errors) == (1, True)
