"""Whatever loosens a route's protection is named, in the output and in the timeline."""

import pytest

from swarmpy.features.history.plan import events
from swarmpy.model.labels import ROUTES_LABEL, routes
from swarmpy.plan.releases.route_protection import loosened
from tests.features.stacks.harness import service
from tests.features.stacks.release_harness import Releases

ANN, BOB = (f"basic-auth={name}:$6$salt${'a' * 86}" for name in ("ann", "bob"))
OPEN = "shop.test,port=80,compress=true"
LOCKED = f"shop.test,port=80,{ANN}"
WARNING = "route shop.test is less protected: basic-auth is dropped"
NO_PROTECTION = {
    *("host", "path", "port", "secret", "strip_path", "redirect", "sticky", "maintenance", "idle_timeout"),
    *("health", "hold_timeout", "compress", "eject", "after", "error_page", "maintenance_page"),
}
LOOSER = [
    (ANN, "compress=true", "basic-auth is dropped"),
    (ANN, f"{ANN},{BOB}", "basic-auth has a new user"),
    ("allow=10.0.0.0/8", "compress=true", "allow is dropped"),
    ("allow=10.0.0.0/9", "allow=10.0.0.0/8", "allow is wider"),
    ("allow=10.0.0.0/8", "allow=10.0.0.0/8,allow=fd00::/8", "allow is wider"),
    ("deny=10.0.0.0/8", "compress=true", "deny is dropped"),
    ("deny=10.0.0.0/8", "deny=10.0.0.0/9", "deny is narrower"),
    ("max-requests=8", "compress=true", "max-requests is dropped"),
    ("tls=auto", "tls=off", "tls is off"),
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
    "service rollback": lambda site: site.change(web(LOCKED), rollback="previous").warnings,
    "stack deploy": lambda site: warnings(site.deploy(web(OPEN))),
    "stack rollback": lambda site: warnings(site.roll_back()),
    "a move to another service": lambda site: warnings(site.deploy(web(""), web(OPEN, "other"))),
    "a renamed service": lambda site: warnings(site.deploy(web(OPEN, "other"), prune=True)),
}


@pytest.mark.parametrize("way", WAYS)
def test_every_way_to_replace_a_route_names_the_loss(way):
    site = Site()
    site.deploy(web(OPEN))
    assert WARNING not in warnings(site.deploy(web(LOCKED)))
    assert site.timeline == []
    assert list(WAYS[way](site)).count(WARNING) == 1
    site.settle()
    assert site.timeline == [WARNING]


def test_an_automatic_rollback_names_the_loss_in_the_timeline():
    site = Site()
    site.deploy(web(OPEN))
    site.deploy(web(LOCKED, image="app:crash"), atomic=True)
    assert site.timeline == [WARNING]
