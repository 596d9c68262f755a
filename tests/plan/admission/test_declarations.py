"""The table of commands: it is complete, and its defaults are the safe ones."""

from typing import get_args

import pytest

from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.errors import InvalidArgument, PermissionDenied
from swarmpy.model.objects import User
from swarmpy.plan.access import leader
from swarmpy.plan.declaration import CommandTable, Compound, Declaration
from swarmpy.plan.rules import Rules
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
from tests.conventions import ROOT
from tests.features.rules import RULES

STATE = ClusterState().with_changes([Put(User(id="ci", name="ci", role="deployer", stacks=("shop",)))], at=1)
DEPLOYER = Caller(user_id="ci", user="ci")


class Future(c.Command, frozen=True, tag="future"):
    pass


def accept(*_):
    return [], c.Result(id="accepted")


def test_every_command_is_declared():
    declared = {one.command for one in RULES.table}
    assert declared ^ set(get_args(c.AnyCommand)) == set(), "see CONTRIBUTING.md"


def test_a_command_cannot_be_declared_twice():
    with pytest.raises(ValueError, match="RemoveNode is declared twice"):
        CommandTable(RULES.table, [Declaration(c.RemoveNode, accept)])


def test_every_phrase_is_documented():
    reference = (ROOT / "docs/reference/audit-log.md").read_text()
    assert [one.audit for one in RULES.table if one.audit and f"`{one.audit}`" not in reference] == []


def test_an_undeclared_command_is_refused():
    with pytest.raises(PermissionDenied, match="future needs the role admin"):
        leader.admit(1, STATE, Future(), {}, DEPLOYER, rules=RULES)
    with pytest.raises(InvalidArgument, match="future is not supported"):
        leader.admit(1, STATE, Future(), {}, rules=RULES)


@pytest.mark.parametrize("admit", [accept, Compound(accept)], ids=["plain", "compound"])
def test_a_command_without_a_permission_is_for_admins(admit):
    rules = Rules(commands=(Declaration(Future, admit),))
    with pytest.raises(PermissionDenied, match="future needs the role admin"):
        leader.admit(1, STATE, Future(), {}, DEPLOYER, rules=rules)
    assert leader.admit(1, STATE, Future(), {}, rules=rules) == accept()
