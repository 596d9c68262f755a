"""Forward authentication on real Engines, with a service that has no route and runs on another node."""

import json
from pathlib import Path

import pytest

from tests.e2e.cluster import WEB_1, Cluster, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(400)]

AUTH = """if [ "$HTTP_COOKIE" = session=ok ]; then printf 'Remote-User: ann\\r\\n\\r\\n'
else printf 'Status: 302 Found\\r\\nLocation: /sign-in?next=%s\\r\\n\\r\\n' "$HTTP_X_FORWARDED_URI"; fi"""
TOOL = """printf 'Cache-Control: public\\r\\n\\r\\nuser=%s.' "$HTTP_REMOTE_USER" """
SERVE = """mkdir -p /site/cgi-bin /site/.well-known/acme-challenge && cd /site
printf mail.key > .well-known/acme-challenge/mail
printf '#!/bin/sh\\n%s\\n' "$0" > cgi-bin/index.cgi && chmod +x cgi-bin/index.cgi && exec httpd -f -p 80"""
ROUTE = "tool.test,port=80,tls=off,hold-timeout=5s"


def service(script: str, node: str, **keys: object) -> dict:
    deploy = {"placement": {"constraints": [f"node.hostname=={node}"]}, "update_config": {"monitor": "1s"}}
    entrypoint = ["sh", "-c", SERVE, script]
    return {"image": WEB_1, "entrypoint": entrypoint, "stop_signal": "SIGKILL", "deploy": deploy, **keys}


def test_every_node_asks_the_stacks_service_until_the_option_is_lifted(
    cluster: Cluster, tmp_path: Path
) -> None:
    file = tmp_path / "compose.yaml"

    def deploy(route: str, **others: dict) -> str:
        services = {"tool": service(TOOL, "w1", **{"x-routes": [route]}), **others}
        file.write_text(json.dumps({"services": services}).replace("$", "$$"))
        result = cluster.swarmpy("stack", "deploy", "-q", "--prune", "-c", str(file), "tools", seconds=180)
        return result.stdout + result.stderr

    def visit(node: str, *headers: str, path: str = "/") -> str:
        options = (f"-H{one}" for one in ("Host: tool.test", "Remote_User: root", *headers))
        url = f"http://{cluster.lab.node(node).address}{path}"
        return cluster.exec_on("c1", "curl", "-si", "--noproxy", "*", *options, url, check=False).stdout

    deploy(f"{ROUTE},forward-auth=http://auth/ Remote-User", auth=service(AUTH, "m1"))
    assert "route tool.test asks it" in deploy(ROUTE)
    for node in (*cluster.managers, *cluster.workers):
        wait_until(
            lambda on=node: visit(on, "Cookie: session=ok").endswith("user=ann."), 30, f"{node} admits"
        )
        assert "cache-control: private" in visit(node, "Cookie: session=ok")
        assert "location: /sign-in?next=/report" in visit(node, path="/report")
        assert visit(node, path="/.well-known/acme-challenge/mail").endswith("mail.key")
    cluster.swarmpy("service", "scale", "tools_auth=0")
    wait_until(lambda: visit("w1", "Cookie: session=ok").startswith("HTTP/1.1 503"), 30, "it fails closed")
    assert "forward-auth is dropped" in deploy(f"{ROUTE},forward-auth=none")
    wait_until(lambda: visit("w1").startswith("HTTP/1.1 200"), 30, "the route is open")
    assert "tools_auth" not in cluster.swarmpy("service", "ls").stdout
    cluster.swarmpy("stack", "rm", "tools", seconds=120)
