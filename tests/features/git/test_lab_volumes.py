"""The volumes of a followed stack on real Engines: built files, renewal, logs and a rename."""

import pytest

from tests.e2e.deployer import is_on
from tests.e2e.stacks import BUSYBOX
from tests.features.git.lab_site import Site, site

__all__ = ["site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.restic,
    pytest.mark.full,
    pytest.mark.timeout(900),
    pytest.mark.parametrize("site", [1], indirect=True),
]

PROJECT = f"""\
x-idle: &idle {{command: [sleep, "9999"], stop_signal: SIGKILL, deploy: {{update_config: {{monitor: 1s}}}}}}
services:
  web: {{<<: *idle, build: ., volumes: ["static:/static"]}}
  proxy: {{<<: *idle, image: "{BUSYBOX}", volumes: ["./logs:/var/log/nginx"]}}
  db: {{<<: *idle, image: "{BUSYBOX}", volumes: ["data:/data"]}}
volumes: {{static: {{}}, data: {{}}}}
"""
DOCKERFILE = f"FROM {BUSYBOX}\nCOPY page logo /static/\nVOLUME /html\n"


def test_volumes_of_a_followed_stack(site: Site, subtests: pytest.Subtests) -> None:
    def push(files: dict[str, str], state: str = "succeeded") -> str:
        return site.ended("shop", site.project.push("Change", files), state)

    def shell(service: str, script: str) -> str:
        return site.run("exec", f"shop_{service}", "sh", "-c", script)

    site.project.push("First", {"compose.yaml": PROJECT, "Dockerfile": DOCKERFILE, "page": "1", "logo": "1"})
    site.follow("shop")
    with subtests.test("the build's log names a file that does not follow the image"):
        shell("web", "printf mine >/static/logo; echo copied >/html/core")
        assert "keeps /static/logo, although" in push({"page": "2", "logo": "2"})
        assert shell("web", "cat /static/page /static/logo /html/core") == "2minecopied\n"
    with subtests.test("the image's volume is renewed"):
        assert "swarmpy snapshot restore" in site.run(
            "service", "restart", "--renew-anon-volumes", "shop_web"
        )
        assert shell("web", "ls /html; cat /static/logo") == "mine"
    with subtests.test("a commit that renames a service and its volume is refused"):
        shell("db", "echo row >/data/rows")
        renamed = PROJECT.replace("  db:", "  store:").replace("data:", "rows:")
        push({"compose.yaml": renamed}, "failed")
        assert "its successor shop_store would get volume shop_rows" in site.run("stack", "builds", "shop")
        assert shell("db", "cat /data/rows") == "row\n"
    with subtests.test("the volume for logs stays behind in a drain"):
        [task] = site.cluster.tasks("shop_proxy")
        shell("proxy", "echo request >/var/log/nginx/access.log")
        said = site.run("node", "update", "--availability", "drain", "--wait", task["Node"])
        assert "logs" not in said
        assert not is_on(site.cluster, "shop_proxy", task["Node"])
        assert "path.logs" not in site.cluster.swarmpy("status", check=False).stdout
