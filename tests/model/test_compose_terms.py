"""Fields and flags in the terms of a Compose file."""

import msgspec
import pytest

from swarmpy.compose.schema import SERVICE_FIELDS
from swarmpy.model.compose_terms import key_of, reworded
from swarmpy.model.specs import ContainerSpec


def test_each_field_of_a_container_has_a_key_that_the_loader_knows():
    for field in msgspec.structs.fields(ContainerSpec):
        assert key_of("service", f"TaskTemplate.ContainerSpec.{field.encode_name}") in SERVICE_FIELDS


def test_an_entry_keeps_its_name_and_an_unknown_field_its_path():
    assert key_of("service", "TaskTemplate.ContainerSpec.Env[a.b]") == "environment[a.b]"
    assert key_of("network", "IPAM.Config.Subnet") == "ipam"
    assert key_of("secret", "Revision") == "Revision"


@pytest.mark.parametrize(
    "text", ["run 'swarmpy service update --volume-affinity none a'", "use --publish-add", "/a--hostname"]
)
def test_commands_and_longer_words_stay(text):
    assert reworded(f"{text}, or omit --publish") == f"{text}, or omit `ports`"
