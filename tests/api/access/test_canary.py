"""Who may steer a canary."""

import pytest

from tests.api.access.conftest import container, deploy, service


@pytest.mark.parametrize("subject", ["services/shop_web", "stacks/shop"])
@pytest.mark.parametrize(("action", "state"), [("promote", "promoted"), ("abort", "aborted")])
async def test_a_deployer_steers_the_canaries_of_its_stack(team, subject, action, state):
    for image in ("nginx:1.25", "nginx:1.26"):
        spec = service("shop_web", container(Image=image), {"Labels": {"io.swarmpy.canary": "10%"}})
        assert (await deploy(team.ci, Services=[spec]))[0] == 200
    path = f"/swarmpy/v1/{subject}/{action}"
    assert (await team.guest.call("POST", path))[0] == 403
    assert (await team.ci.call("POST", f"/swarmpy/v1/stacks/billing/{action}"))[0] in (403, 404)
    assert (await team.ci.call("POST", path))[0] == 200
    assert team.state.service_named("shop_web").canary.state == state


async def test_dockers_cli_writes_the_candidate_back_without_replacing_it(team):
    async def docker(*words):
        code, output = await team.run("docker", team.admin, *words)
        assert code == 0, output
        return team.state.service_named("shop_web")

    async def deploy_version(version):
        text = (
            f"services:\n  web:\n    image: app:{version}\n    environment: [B=1, A=2]\n    ports: [81:80]\n"
            "    deploy: {replicas: 2, labels: [io.swarmpy.canary=10%]}\n"
        )
        assert (await team.deploy_file("docker", team.admin, text))[0] == 0
        return team.state.service_named("shop_web")

    await deploy_version(1)
    started = (await deploy_version(2)).active_canary
    assert (await deploy_version(2)).canary.decisions[0] == started.decisions[0]
    await docker("service", "scale", "-d", "shop_web=3")
    web = await docker("service", "update", "-d", "--label-add", "team=a", "shop_web")
    assert (web.active_canary.spec_version, web.view.replicas) == (started.spec_version, 3)
    assert (web.view.labels["team"], web.view.task_template.container.image) == ("a", "app:1")
    web = await docker("service", "update", "-d", "--force", "shop_web")
    assert web.active_canary.spec_version != started.spec_version
    assert (await docker("service", "rollback", "-d", "shop_web")).canary.state == "aborted"
