"""Codec compatibility between nodes of different versions."""

from typing import Any

import pytest

from swarmpy.model import codec
from swarmpy.model import messages as m
from swarmpy.model.commands import CreateService, decode_command
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Attachment


def assignments(**more: Any) -> dict[str, Any]:
    """Build an assignments body with one attached task, adding the fields in `more` at every level."""
    task = m.AssignedTask(
        id="t", service_id="s", service_name="web", slot=1, node_id="n", template="{}", endpoint="{}",
        desired=TaskState.RUNNING, networks=(Attachment(network_id="front"),),
    )  # fmt: skip
    body = m.to_body(m.Assignments(seq=1, full=True, tasks=(task,)))
    for inner in (body, body["tasks"][0], body["tasks"][0]["networks"][0]):
        inner |= more
    return body


def test_unknown_message_fields_are_ignored() -> None:
    assert m.decode_leader_message(assignments(mood="fine")) == m.decode_leader_message(assignments())
    assert m.decode_leader_message({"type": "wink"}) is None
    assert m.decode_agent_message({"type": "wink", "seq": "one"}) is None


@pytest.mark.parametrize(
    "body", [{}, {"type": 3}, {"type": "beat"}, {"type": "beat", "seq": "one", "mood": 1}]
)
def test_known_message_fields_are_type_checked(body: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=r"\$|type|seq"):
        m.decode_agent_message(body)


def test_command_with_unknown_field_is_rejected() -> None:
    plain = CreateService(id="s", spec="{}")
    assert decode_command(codec.encode(plain)) == plain
    asked = {"type": "create-service", "id": "s", "spec": "{}", "mood": "fine"}
    with pytest.raises(codec.CodecError, match="unknown field `mood`"):
        decode_command(codec.encode(asked))
