"""What a commit's builds lack is listed with what its services lack."""

import pytest

from swarmpy.features.git.plan import builds, deployment
from swarmpy.features.stacks.plan.deploy import StackError
from swarmpy.features.stacks.plan.obstacles import Obstacles
from swarmpy.model import stand_ins
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.objects import Image
from swarmpy.state.changes import Put
from tests.features.git.commits import commits
from tests.features.git.plan_harness import Harness, service

__all__ = ["commits"]

LACKING = """services:
  proxy: {image: app, networks: [edge, own], volumes: ["/var/run/docker.sock:/var/run/docker.sock"]}
  watch: {image: app, networks: [edge], volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]}
  vpn: {image: app, networks: [data], cap_add: [NET_ADMIN]}
networks: {edge: {external: true}, data: {external: true}, own: {}}
"""


def test_one_try_names_all_grants_external_networks_and_socket_mounts(commits):
    lines = commits.push(LACKING, "failed").splitlines()
    assert [line.split(": ")[1] for line in lines if "through the Docker socket" in line] == [
        "service s_proxy"
    ]
    assert [line.split()[-1] for line in lines if "not found" in line] == ["edge'", "data'"]
    granted = lines[-1].partition("grant add s ")[2].split()
    assert sorted(granted) == ["capability=NET_ADMIN", "docker-socket", "network=data", "network=edge"]


def test_one_command_has_the_grants_of_builds_and_services_but_no_stand_in():
    h = Harness()
    for key in "ab":
        name = f"base-{key}:latest"
        h.put(Put(Image(id=key * 64, name=name, tags=(name,), config_size=1, layers=())))
    user = deployment.deployer(h.state, h.state.follows["shop"])
    texts = ("FROM base-a", "FROM a\nONBUILD RUN b", "FROM base-b", "FROM shop-0")
    sections = [
        builds.Section(names=(f"shop-{n}",), where=f"f:{n}", dockerfile=one) for n, one in enumerate(texts)
    ]
    obstacles = Obstacles("shop", {})
    obstacles.add_error("stack", "shop", InvalidArgument("a hidden value\nforged"))
    obstacles.has_stand_ins = True
    builds.find_obstacles(h.state, user, sections, obstacles)
    routes = f"shop.test,port=80; api.{stand_ins.for_variable('DOMAIN', '')},port=80"
    request = deployment.Request(services=[service("shop", routes)])
    with pytest.raises(StackError) as raised:
        deployment.checked_stack(h.state, user, request, {}, obstacles)
    lines = str(raised.value).splitlines()
    assert lines[1] == "- a hidden value\\nforged"
    assert lines[2].startswith("- f:1: cannot use the Dockerfile")
    assert lines[-1].endswith("grant add shop image=base-a image=base-b host=shop.test")
