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
