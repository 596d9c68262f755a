"""Whatever loosens a route's protection is named, in the output and in the timeline."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.features.history.plan import events
from swarmpy.features.stacks.plan.deploy import Stack
from swarmpy.features.stacks.plan.settings import deployment, stored
from swarmpy.model.labels import ROUTES_LABEL, routes
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.releases.route_protection import loosened
from swarmpy.state.changes import Put
from tests.features.stacks.harness import service
from tests.features.stacks.release_harness import Releases

ANN, BOB = (f"basic-auth={name}:$6$salt${'a' * 86}" for name in ("ann", "bob"))
OPEN = "shop.test,port=80,compress=true"
LOCKED = f"shop.test,port=80,{ANN}"
STRICT = "shop.test,port=80,hsts=true"
WARNING = "route shop.test is less protected: hsts is dropped"
NO_PROTECTION = {
    *("host", "path", "port", "secret", "strip_path", "redirect", "sticky", "maintenance", "idle_timeout"),
    *("health", "hold_timeout", "compress", "eject", "after", "error_page", "maintenance_page"),
}
LOOSER = [
    (ANN, "compress=true", "basic-auth is dropped"),
    (ANN, f"{ANN},{BOB}", "basic-auth has a new user"),
    ("forward-auth=http://auth", "compress=true", "forward-auth is dropped"),
    (
        "forward-auth=http://auth A B",
        "forward-auth=http://auth A",
        "forward-auth names fewer headers, so clients can set the others",
    ),
    ("allow=10.0.0.0/8", "compress=true", "allow is dropped"),
    ("allow=10.0.0.0/9", "allow=10.0.0.0/8", "allow is wider"),
    ("allow=10.0.0.0/8", "allow=10.0.0.0/8,allow=fd00::/8", "allow is wider"),
    ("deny=10.0.0.0/8", "compress=true", "deny is dropped"),
    ("deny=10.0.0.0/8", "deny=10.0.0.0/9", "deny is narrower"),
    ("match=prefix", "compress=true", "match is dropped"),
    ("max-requests=8", "compress=true", "max-requests is dropped"),
    ("tls=auto", "tls=off", "tls is off"),
    ("compress=true", "compress=true,dotfiles=true", "dotfiles is on"),
    ("tls=auto", "https-redirect=false", "https-redirect is off"),
    ("hsts=true", "hsts=30d", "hsts is shorter"),
    ("hsts=true", "compress=true", "hsts is dropped"),
    ("protocol=https", "protocol=http", "protocol=https is dropped"),
    ("rate-limit=20/m", "rate-limit=20/s", "rate-limit is higher"),
    ("rate-limit=20/s", "compress=true", "rate-limit is dropped"),
]


def named(before, after):
    return list(loosened(routes.parse(before), routes.parse(after), ()))


@pytest.mark.parametrize(("old", "new", "loss"), LOOSER)
def test_a_looser_option_is_named_and_a_stricter_one_is_not(old, new, loss):
    assert named(f"a.test,{old}", f"a.test,{new}") == [f"route a.test is less protected: {loss}"]
    assert named(f"a.test,{new}", f"a.test,{old}") == []


def test_every_option_is_either_compared_or_no_protection():
    pairs = [[routes.parse_route(f"a.test,{text}") for text in case[:2]] for case in LOOSER]
    compared = {key for key in routes.Route._fields for a, b in pairs if getattr(a, key) != getattr(b, key)}
    assert set(routes.Route._fields) - compared - NO_PROTECTION == set()


@pytest.mark.parametrize(
    ("before", "after", "address"),
    [
        (f"a.test;a.test/admin,{ANN}", "a.test", "a.test/admin"),
        (f"a.test,{ANN}", f"a.test,{ANN};a.test/api", "a.test/api"),
        (f"*.a.test;x.a.test,{ANN}", "*.a.test", "x.a.test"),
        (f"a.test,{ANN}", "b.test", "b.test"),
        (f"a.test,{ANN}", f"a.test,{ANN};b.test", "b.test"),
        (f"a.test,{ANN}", f"a.test,{ANN};www.a.test,redirect=a.test", ""),
        (f"a.test;a.test/admin,{ANN}", f"a.test;b.test;a.test/admin,{ANN}", ""),
        (f"a.test;b.test,{ANN}", "a.test", ""),
        ("a.test,allow=10.0.0.0/9,allow=10.128.0.0/9", "a.test,allow=10.0.0.0/8", ""),
        (f"a.test,{ANN}", f"a.test,{ANN.replace('salt', 'other')}", ""),
    ],
)
def test_routes_are_compared_by_the_requests_that_they_get(before, after, address):
    assert [text.split()[1] for text in named(before, after)] == ([address] if address else [])


class Site(Releases):
    """Keeps the timeline's texts about loosened routes."""

    def __init__(self):
        self.timeline = []
        super().__init__()
        self.put(Put(replace(self.state.cluster, feature_level=FEATURE_LEVEL)))

    def deploy(self, *services, atomic=False, **fields):
        stack = Stack("s", services=services, **fields)
        stack = deployment.apply(self.state, stack, stored.of(self.state, "s"), "deploy")
        planned = self.steps(stack)
        self.start(planned, source="deploy", atomic=atomic, settings=stack.settings)
        self.settle()
        return planned

    def set_routes(self, text, name="web"):
        spec = json.loads(self.state.service_named(name).spec)
        spec["Labels"][ROUTES_LABEL] = text
        self.change((json.dumps(spec), ""))
        self.settle()

    def put(self, *changes):
        old = self.state
        super().put(*changes)
        self.timeline += (one.text for one in events.between(old, self.state) if one.kind == "route-loosened")


def web(route, name="web", image="app:1"):
    return service(name, container={"Image": image}, labels={ROUTES_LABEL: route} if route else {})


def warnings(steps):
    return [text for step in steps for text in step.warnings]


WAYS = {
    "service update": lambda site: site.change(web(OPEN)).warnings,
    "service rollback": lambda site: site.change(web(STRICT), rollback="previous").warnings,
    "stack deploy": lambda site: warnings(site.deploy(web(OPEN))),
    "stack rollback": lambda site: warnings(site.roll_back()),
    "a move to another service": lambda site: warnings(site.deploy(web(""), web(OPEN, "other"))),
    "a renamed service": lambda site: warnings(site.deploy(web(OPEN, "other"), prune=True)),
}


@pytest.mark.parametrize("way", WAYS)
def test_every_way_to_replace_a_route_names_the_loss(way):
    site = Site()
    site.deploy(web(OPEN))
    assert WARNING not in warnings(site.deploy(web(STRICT)))
    assert site.timeline == []
    assert list(WAYS[way](site)).count(WARNING) == 1
    site.settle()
    assert site.timeline == [WARNING]


def test_an_automatic_rollback_names_the_loss_in_the_timeline():
    site = Site()
    site.deploy(web(OPEN))
    site.deploy(web(STRICT, image="app:crash"), atomic=True)
    assert site.timeline == [WARNING]


BY_HAND = {
    "basic-auth": LOCKED,
    "allow": f"{OPEN},allow=10.0.0.0/8",
    "deny": f"{OPEN},deny=10.0.0.0/8",
    "basic-auth of a path": f"{OPEN};shop.test/admin,port=80,{ANN}",
}


@pytest.mark.parametrize(
    ("case", "name"), [*((case, "web") for case in BY_HAND), ("basic-auth", "renamed"), ("deny", "renamed")]
)
def test_neither_a_deployment_nor_its_rollback_drops_a_protection_that_was_set_by_hand(case, name):
    site = Site()
    site.deploy(web(OPEN))
    site.set_routes(BY_HAND[case])
    for change, holder in (
        (lambda: site.deploy(web(OPEN, name, "app:2"), prune=True), name),
        (lambda: site.roll_back(1), "web"),
    ):
        notes = " ".join(note for step in change() for note in step.notes)
        assert f"with {case.split()[0]})" in notes
        assert "$6$" not in notes
        after = site.state.service_named(holder).view.routes
        assert not list(loosened(routes.parse(BY_HAND[case]), after, ()))
    assert (site.images(), site.timeline, site.states[-1]) == ({"app:1"}, [], "succeeded")


def test_a_deployment_names_a_removed_route_and_how_to_bring_it_back():
    site = Site()
    site.deploy(web(f"{OPEN};blog.test,port=81,{ANN}"))
    assert [note for step in site.deploy(web(OPEN)) for note in step.notes] == [
        "route blog.test is removed: 'swarmpy service update --route-add blog.test,port=81,basic-auth=... web' "
        "brings it back"
    ]
    assert not [note for step in site.deploy(web(""), web(OPEN, "other")) for note in step.notes]
