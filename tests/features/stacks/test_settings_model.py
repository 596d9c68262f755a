"""Every way to change a stack, in random order, ends no setting or protection unasked, and brings none back."""

import json
import random
from contextlib import suppress
from types import SimpleNamespace

import pytest

from swarmpy.cli.commands.service.routes import apply_route_flags
from swarmpy.features.git.adapter import loader
from swarmpy.features.git.plan import deployment as commit_plans
from swarmpy.features.git.plan import status
from swarmpy.features.git.port import LoadOptions
from swarmpy.features.stacks.plan.deploy import Stack
from swarmpy.features.stacks.plan.settings import deployment, stored
from swarmpy.model import commands as c
from swarmpy.model import decoding
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels import routes
from swarmpy.plan.settings.specs import SUSPEND_LABEL
from swarmpy.state import serialization
from tests.features.git.commits import commits
from tests.sim.selection import sample

__all__ = ["commits"]

FILE = """services:
  web: {image: "app:%s", expose: [80], environment: ["A=${A:-}"], x-routes: %s}
  worker: {image: "worker:%s"}
  report: {image: "app:1", deploy: {mode: replicated-job, labels: {io.swarmpy.schedule: "0 3 1 6 *"}}}
"""
PREVIEWS = {"previews": "cart", "preview_domain": "p.test"}
NETWORKS = ("10.1.0.0/16", "10.2.0.0/16", "10.3.0.0/16")


class Model:
    """What operators and files have said, and the commands that say it. It knows nothing of releases."""

    def __init__(self, commits, seed):
        self.h = commits
        self.rng = random.Random(seed)
        self.version = 0
        self.commits = {}
        self.hosts = set()
        self.allowed = {}
        """By address. Only the address "a.test" gets its protection from flags."""
        self.maintenance = self.stopped = self.suspended = False
        self.preview_allowed = None
        self.has_flag_route = False

    def file(self, image="", *, for_preview=False):
        """Write the next version. It may protect a path, lift that, leave it open, or not have it at all."""
        self.version += 1
        listed = ["a.test,port=80", "b.test,port=80"]
        said = self.rng.choice((*NETWORKS, "all", "", "", None, None))
        if said is not None:
            listed.append(f"b.test/admin,port=80{said and ',allow='}{said}")
        if said and for_preview:
            self.preview_allowed = said
        elif said:
            self.allowed["b.test/admin"] = said
        if self.allowed.get("a.test", "all") != "all" and self.rng.random() < 0.5:
            listed[0] += self.rng.choice((",allow=all", ",allow=0.0.0.0/0"))
        text = FILE % (self.version, listed, image or self.version)
        (self.h.folder / "compose.yaml").write_text(text)
        return text

    def request(self):
        self.file()
        self.stopped = False
        options = LoadOptions(stack="s", variables={"A": ""})
        return decoding.convert(loader.load(options)[0].request, commit_plans.Request)

    def finish(self):
        self.h.settle(6)
        for release in [item for item in self.h.state.releases if item.awaits_verdict]:
            self.h.submit(c.JudgeRelease(id=release.id, state="passed"))
        self.h.settle(12)

    def edit(self, name, change):
        service = self.h.state.service_named(f"s_{name}").requested
        spec = json.loads(service.spec)
        change(spec)
        self.h.change((json.dumps(spec), ""))

    def update_route(self, flag, text):
        given = {flag: [text]}
        parsed = SimpleNamespace(has=lambda *_: True, get_list=lambda name: given.get(name, []), host="")
        self.edit("web", lambda spec: apply_route_flags(spec, parsed))

    def do_deploy(self):
        request = self.request()
        services = tuple((json.dumps(spec), "") for spec in request.services)
        stack = Stack("s", tuple(map(json.dumps, request.networks)), services=services)
        stack = deployment.apply(self.h.state, stack, stored.of(self.h.state, "s"), "deploy")
        deployment.check_routes(self.h.state, stack, ())
        self.h.start(self.h.steps(stack), source="deploy", settings=stack.settings)

    def do_docker_deploy(self):
        for spec in self.request().services:
            self.h.change((json.dumps(spec), ""))

    def do_commit(self):
        text = self.file()
        self.h.push(text)
        self.commits[self.h.head] = text

    def do_failing_commit(self):
        if not self.stopped:  # it is the worker that crashes
            self.h.push(self.file("crash"), "failed")

    def do_variables(self):
        """They repeat the commit that runs. After a rollback, its file may lift what a later one has set."""
        self.h.submit(c.ChangeVariables(stack="s", values={"A": str(self.rng.random())}, deploy=True))
        build = status.last_build(self.h.state, "s")
        if build.state == "building" and build.head:
            (self.h.folder / "compose.yaml").write_text(self.commits[build.commit])
            self.h.build()

    def do_preview(self):
        [preview] = [one.id for one in self.h.state.follows if one.parent]
        self.h.push(self.file(for_preview=True), stack=preview)

    def do_stack_rollback(self):
        good = [one.number for one in self.h.releases[:-1] if one.state == "succeeded" and one.specs]
        with suppress(FailedPrecondition):  # no earlier release differs
            self.h.roll_back(self.rng.choice((None, *good[-2:])))

    def do_service_rollback(self):
        for service in self.h.state.services:
            if service.name in ("s_web", "s_worker", "s_report") and service.previous_spec:
                self.h.change((service.spec, ""), rollback="previous")

    def do_route(self):
        host = self.rng.choice(("x.test", "y.test"))
        self.update_route("route-rm" if host in self.hosts else "route-add", f"{host},port=80")
        self.hosts ^= {host}

    def do_route_flag(self):
        options = PREVIEWS | {"variables": self.h.state.follows["s"].settings.variables}
        if self.has_flag_route:
            self.h.follow(removed=["z.test"], **options)
        else:
            self.h.follow("worker=z.test,port=80", **options)
        self.has_flag_route = not self.has_flag_route
        self.do_commit()

    def do_protect(self):
        self.allowed["a.test"] = self.rng.choice((*NETWORKS, "all"))
        self.update_route("route-add", f"a.test,allow={self.allowed['a.test']}")

    def do_maintenance(self):
        self.maintenance = not self.maintenance
        self.update_route("route-add", f"b.test,maintenance={json.dumps(self.maintenance)}")

    def do_stop(self):
        self.stopped = not self.stopped
        mode = {"Replicated": {"Replicas": 0 if self.stopped else 2}}
        self.edit("worker", lambda spec: spec.update(Mode=mode))

    def do_suspend(self):
        self.suspended = not self.suspended
        self.edit("report", lambda spec: spec["Labels"].update({SUSPEND_LABEL: json.dumps(self.suspended)}))

    def check(self):
        view = {one.name: one.requested.view for one in self.h.state.services}
        found = {route.address: route for route in view["s_web"].routes}
        assert self.hosts == found.keys() & {"x.test", "y.test"}
        assert bool(view["s_worker"].routes) == self.has_flag_route
        for address, network in self.allowed.items():
            if network != "all":
                assert routes.serving(view["s_web"].routes, routes.parse_route(address)).allow == (network,)
            elif address in found and address != "a.test":
                assert not found[address].allow
        assert found["b.test"].maintenance == self.maintenance
        assert (view["s_worker"].replicas == 0) == self.stopped
        assert (view["s_report"].labels.get(SUSPEND_LABEL) == "true") == self.suspended
        for name, spec in view.items():
            if name.endswith("_web") and name != "s_web" and self.preview_allowed not in (None, "all"):
                assert [one.allow for one in spec.routes if one.path == "/admin"] == [(self.preview_allowed,)]
        kinds = {item.kind for item in deployment.listed(self.h.state, "s")}
        expected = {"maintenance": self.maintenance, "stopped": self.stopped, "suspended": self.suspended}
        assert {kind: kind in kinds for kind in expected} == expected


@pytest.mark.parametrize("seed", sample(range(3), 0))
def test_no_setting_and_no_protection_ends_unasked(commits, seed):
    commits.grant("host=a.test", "host=b.test", "host=x.test", "host=y.test")
    commits.follow(**PREVIEWS)
    model = Model(commits, seed)
    model.do_commit()
    actions = [name for name in vars(Model) if name.startswith("do_")]
    for _ in range(2):
        for name in model.rng.sample(actions, len(actions)):
            print(name)
            getattr(model, name)()
            model.finish()
            model.check()
    assert (
        serialization.load(serialization.save(commits.state)).stack_settings == commits.state.stack_settings
    )
