"""When a stack's network differs from the one that exists."""

import json

import pytest

from swarmpy.features.stacks.plan import deploy
from swarmpy.model.labels import NAMESPACE_LABEL
from tests.features.rules import ADMIT_STEP
from tests.plan.harness import PlanHarness, make_node


def network(*subnets):
    ipam = {"Config": [{"Subnet": subnet} for subnet in subnets]}
    return {"Driver": "overlay", "Labels": {NAMESPACE_LABEL: "s"}, "IPAM": ipam}


@pytest.mark.parametrize(
    ("created", "desired", "warns"),
    [
        ("", "", False),
        ("", "ALLOCATED", False),
        ("", "10.9.0.0/24", True),
        ("10.8.0.0/24", "", True),
        ("10.8.0.0/24", "10.8.0.0/24 10.9.0.0/24", True),
        ("10.8.0.0/24 10.9.0.0/24", "10.9.0.0/24 10.8.0.0/24", False),
    ],
)
def test_subnets_are_compared_with_those_in_use(created, desired, warns):
    stage = PlanHarness(make_node("a"))
    key = stage.create_network("s_default", **network(*created.split()))
    subnets = desired.replace("ALLOCATED", stage.state.networks[key].subnets[0].subnet).split()
    text = json.dumps({"Name": "s_default", **network(*subnets)})
    (step,) = deploy.plan(
        stage.now, stage.state, deploy.Stack("s", networks=(text,)), "seed", admit=ADMIT_STEP
    )
    assert ["(subnets)" in warning for warning in step.remaining] == [True] * warns
