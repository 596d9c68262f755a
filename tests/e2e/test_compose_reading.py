"""What a container gets from keys that Compose and `docker stack deploy` read differently."""

import json

import pytest

from tests.e2e.deployer import Deployer
from tests.e2e.private_labs import new_lab
from tests.e2e.stacks import BUSYBOX

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(300)]

DOCKERFILE = f'FROM {BUSYBOX}\nENTRYPOINT ["false"]\nCMD ["httpd", "-f"]\nSTOPSIGNAL SIGKILL\n'
FORMAT = 'table {{ .Names }} {% if a %}{{ "b" | upper }}{% endif %}'


def test_a_deployers_new_stack_is_read_as_by_compose(tmp_path):
    with new_lab("reading", workers=0) as cluster:
        user = Deployer(cluster, tmp_path, "shop", "port=8080", "port=8081")
        (user.folder / "Dockerfile").write_text(DOCKERFILE)
        override = user.folder / "compose.override.yaml"
        override.write_text("services: {web: {environment: [PASSWORD=real]}}")
        common = {"build": ".", "image": "shop-app", "entrypoint": [], "ports": ["8080-8081:80"]}
        variables = {"FORMAT": FORMAT, "MIXED": "{{.Task.Slot}}-{{.ID}}"}
        services = {
            "web": common | {"environment": variables, "mem_reservation": "8m"},
            "worker": common | {"command": "sh -c 'httpd -f' #ops"},
        }
        assert "Compose would drop" in user.deploy({"web": common | {"command": "a && b"}}, code=1)
        user.deploy(services, None, "-c", str(override))

        shown = user.shell("web", 'echo "$FORMAT"; echo "$MIXED $PASSWORD"')
        assert shown.splitlines() == [FORMAT, "1-{{.ID}} real"]
        web, worker = (
            json.loads(cluster.engine("inspect", *cluster.container_ids(name, "m1"), node="m1").stdout)[0]
            for name in ("shop_web", "shop_worker")
        )
        assert [web["Path"], *web["Args"]] == ["httpd", "-f"]
        assert [worker["Path"], *worker["Args"]] == ["sh", "-c", "httpd -f", "#ops"]
        assert web["HostConfig"]["MemoryReservation"] == 8 << 20
        ports = user.run("stack", "services", "--format", "{{.Ports}}", "shop")
        assert sorted(ports.split()) == ["*:8080->80/tcp", "*:8081->80/tcp"]
        assert "compose.override.yaml is read" in user.run("stack", "settings", "shop")
