"""A removed stack's file, deployed under another name."""

import pytest
from msgspec.structs import replace

from swarmpy.model.commands import CreateService
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import User, VolumeUser
from swarmpy.plan.volumes.mounts import new_volume
from swarmpy.state.changes import Put
from tests.features.stacks.harness import LABELS, StackHarness, service

MOUNT = {"Type": "volume", "Source": "s_data", "Target": "/data", "VolumeOptions": {"Labels": LABELS}}


def with_volumes(**writers):
    h = StackHarness()
    for name, writer in writers.items():
        h.put(Put(replace(new_volume(h.state, name, "node-w1"), users=(VolumeUser(writer, 1),))))
    return h


def deploy(h, **fields):
    return " ".join(h.deploy(service("s_db", mounts=[MOUNT]), **fields)[-1].warnings)


def test_the_old_volume_is_named_once_and_not_adopted():
    h = with_volumes(shop_data="shop_db")
    assert "swarmpy volume export shop_data" in deploy(h)
    assert [one.source for one in h.state.service_named("s_db").view.task_template.container.mounts] == [
        "s_data"
    ]
    assert "shop_data" not in deploy(h)


@pytest.mark.parametrize("stacks", [("s",), ("s", "shop")])
def test_a_deployer_learns_only_of_its_own_stacks(stacks):
    h = with_volumes(shop_data="shop_db")
    user = User(id="u", name="u", role="deployer", stacks=stacks)
    h.put(Put(user))
    assert ("shop_data" in deploy(h, user=user)) == ("shop" in stacks)


@pytest.mark.parametrize("writers", [{"shop_data": "shop_cache"}, {"shop_data": "shop_db", "s_data": "s_db"}])
def test_another_application_and_a_stack_with_data_get_no_warning(writers):
    assert "shop_data" not in deploy(with_volumes(**writers))


def test_a_second_copy_of_a_running_stack_gets_no_warning():
    h = with_volumes(shop_data="shop_db")
    spec, _ = service("shop_db", labels={NAMESPACE_LABEL: "shop"})
    h.submit(CreateService(id="old", spec=spec))
    assert "shop_data" not in deploy(h)
