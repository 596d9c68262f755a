"""A host moves to another service through the option `after`, and has exactly one owner at all times."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model import commands as c
from swarmpy.model.errors import AlreadyExists
from swarmpy.model.labels import routes
from swarmpy.model.lifecycle import Role
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.lookup.routes import cluster_routes
from tests.plan.harness import PlanHarness, make_node, spec

HOST = "a.test,port=80"
NAMES = ("new", "old", "third")


class Site(PlanHarness):
    def __init__(self):
        super().__init__(make_node("a", role=Role.MANAGER))
        self.create_ingress()
        for name in NAMES:
            self.route(name, "")
        self.route("old", HOST)

    def route(self, name, text):
        body = spec(name, Labels={routes.LABEL: text} if text else {})
        command = c.CreateService(id=name, spec=body)
        if old := self.state.services.get(name):
            command = c.UpdateService(service=name, version=old.version, spec=body)
        changes, result = admit(self.now, self.state, command, {})
        self.put(*changes)
        self.advance(1)
        return " ".join(result.warnings)

    @property
    def owners(self):
        return [service.name for service, _ in cluster_routes(self.state)]


def test_the_refusals_advice_moves_the_host_and_back():
    site = Site()
    with pytest.raises(AlreadyExists, match="add it here with the option after=old"):
        site.route("new", HOST)
    assert "takes effect once you remove it from service old" in site.route("new", f"{HOST},after=old")
    site.route("old", f"{HOST},compress=true")
    assert site.owners == ["old"]
    site.route("old", "")
    assert site.owners == ["new"]
    with pytest.raises(AlreadyExists, match="first remove that option"):
        site.route("old", f"{HOST},after=new")
    site.route("new", HOST)
    site.route("old", f"{HOST},after=new")
    site.remove("new")
    assert site.owners == ["old"]


@given(st.lists(st.tuples(st.sampled_from(NAMES), st.sampled_from((None, "", *NAMES))), max_size=12))
def test_only_the_owners_own_removal_takes_a_host_from_it(changes):
    site = Site()
    for name, after in changes:
        before = site.owners
        text = f"{HOST},after={after}" if after else HOST
        with suppress(AlreadyExists):
            site.route(name, "" if after is None else text)
        assert len(site.owners) == any(service.view.routes for service in site.state.services)
        if before and (before, after) != ([name], None):
            assert site.owners == before
