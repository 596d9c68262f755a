"""Sites with a visitor every 25 s, one of which a plugin breaks, and the changes that a deployer then makes."""

import json
import shlex
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.cluster import WEB_1, wait_until
from tests.e2e.outsider import Outsider
from tests.e2e.private_labs import new_lab
from tests.e2e.route_requests import get, wait_served

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(600)]

PLUGIN = '2i [ -e /data/plugin -o "$$QUERY_STRING" = broken ] && STATUS=500'
SITES = ("blog", "healthy", "scanned")


def project(name, setting=1):
    web = {
        "image": WEB_1,
        "entrypoint": ["sh", "-c", f"sed -i {shlex.quote(PLUGIN)} /www/cgi-bin/index.cgi; exec serve"],
        "environment": {"SETTING": setting},
        "volumes": ["data:/data"],
        "x-routes": [f"{name}.test,tls=off"],
    }
    return json.dumps({"services": {"web": web}, "volumes": {"data": None}})


def test_a_broken_site_is_reported_and_can_still_be_changed(tmp_path):
    def run(command, code=0):
        done = ci.swarmpy(*command.split(), code=code)
        print(f"$ swarmpy {command}\n{done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    def deploy(name, setting=1):
        (file := tmp_path / f"{name}.yaml").write_text(project(name, setting))
        return run(f"stack deploy -c {file} {name}")

    def failing():
        problems = json.loads(cluster.swarmpy("status", "--format=json", check=False).stdout)["problems"]
        return [problem["name"] for problem in problems if problem["kind"] == "route"]

    def plugin(command):
        cluster.swarmpy("exec", "blog_web", command, "/data/plugin")

    with new_lab("quiet", workers=1) as cluster:
        cluster.swarmpy("swarm", "update", "--api-port", "2376")
        stacks = [f"--stack={name}" for name in SITES]
        token = cluster.swarmpy("user", "create", "ci", "--role=deployer", *stacks).stdout.strip()
        ci = Outsider(cluster, tmp_path, token, "m1")
        for name in SITES:
            cluster.swarmpy("grant", "add", name, f"host={name}.test")
        with ThreadPoolExecutor() as pool:
            list(pool.map(deploy, SITES))
        for name in SITES:
            wait_served(cluster, host=f"{name}.test")

        plugin("touch")
        began = time.monotonic()
        for visit in range(8):
            node = ("m1", "w1")[visit % 2]
            assert get(cluster, node, host="blog.test").endswith("500")
            assert get(cluster, node, host="healthy.test").endswith("200")
            assert get(cluster, node, "/?broken", host="scanned.test").endswith("500")
            while time.monotonic() < began + 25 * (visit + 1) and not failing():
                time.sleep(5)
            if failing():
                break
        print(f"reported after {time.monotonic() - began:.0f} s")
        assert failing() == ["blog.test"]
        assert "GET blog.test/ got status 500" in run("status blog", code=1)

        for output in (deploy("blog", 2), run("service restart blog_web")):
            assert "rolled back" not in output
            assert output.count("the site still fails: GET blog.test/ got status 500") == 1
        assert "still fails" in deploy("blog", 3)
        assert "to release 1" in run("stack rollback --plan blog")
        assert failing() == ["blog.test"]

        plugin("rm")
        wait_until(lambda: not failing(), 60, "the probe ends the problem without a visitor")
        assert "Warning" not in deploy("blog", 4)
        assert "to release 3" in run("stack rollback --plan blog")
        assert "rolled back" in run("service update --env-add STATUS=500 blog_web", code=1)
