"""A clone's limits hold for commits, for Docker's requests and for changes by hand."""

import json
import random

import pytest
from msgspec.structs import replace

from swarmpy.features.stacks.plan.copies import limits
from swarmpy.features.stacks.plan.copies.adapt import adapt
from swarmpy.features.stacks.plan.copies.mounts import own_name
from swarmpy.features.stacks.plan.deploy import Bind, Stack, StackError
from swarmpy.features.stacks.plan.releases import steps
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition, PermissionDenied
from swarmpy.model.labels import ISOLATED_LABEL, NAMESPACE_LABEL, ROUTES_LABEL
from swarmpy.model.objects import Clone, Image, Release, ReleaseData
from swarmpy.model.specs import parse_spec
from swarmpy.state.changes import Put
from tests.features.git.commits import commits
from tests.features.rules import ADMIT_STEP

__all__ = ["commits"]  # a fixture

PASSWORD = "clone:$5$salt$" + "a" * 43
CLONE = Clone(id="s", source="shop", basic_auth=PASSWORD, hosts={"s_web": ("shop.test",)})
PRODUCTION = """
services:
  web:
    image: web:1
    x-routes: ["shop.test,port=80,basic-auth=none", "www.shop.test,redirect=shop.test", "other.test,port=80"]
    ports: ["8080:80"]
    environment: {URL: "https://shop.test/", DB: shop_db}
    volumes: ["/srv/uploads:/uploads", "named:/named", "external:/external", "nfs:/nfs"]
    networks: [default, proxy]
    logging: {driver: syslog}
    labels: {traefik.enable: "true"}
    deploy: {replicas: 3}
  api:
    image: web:1
    x-routes: ["shop.test/api,port=80"]
    volumes: ["/srv/uploads:/uploads:ro"]
    deploy: {mode: global}
  mail:
    image: web:1
    deploy: {mode: replicated-job, labels: {io.swarmpy.schedule: "@daily"}}
networks:
  default: {ipam: {config: [{subnet: 10.9.0.0/24}]}}
  proxy: {external: true}
volumes:
  named: {name: shop_named}
  external: {external: true}
  nfs: {driver_opts: {type: nfs, o: addr=192.0.2.1, device: ":/data"}}
"""


@pytest.fixture
def clone(commits):
    """The followed stack "s" as a clone, to which the source's file has been pushed."""
    commits.put(Put(CLONE))
    commits.follow("web=staging.test,port=80")
    commits.grant("host=staging.test")
    commits.push(PRODUCTION)
    return commits


def view(harness, name):
    return harness.state.service_named(name).requested.view


def test_a_clone_gets_no_fixed_address(clone):
    web = "{image: 'web:1', dns: 10.9.0.2, networks: {default: {ipv4_address: 10.9.0.2}}}"
    clone.push(
        f"services: {{web: {web}}}\nnetworks: {{default: {{ipam: {{config: [subnet: 10.9.0.0/24]}}}}}}"
    )
    template = view(clone, "s_web").task_template
    assert (len(template.networks), template.has_fixed_address) == (1, False)
    assert not template.container.dns_config.nameservers


def edit(harness, change, name="s_web"):
    service = harness.state.service_named(name)
    spec = parse_spec(service.spec)
    change(spec, spec["TaskTemplate"], spec["TaskTemplate"]["ContainerSpec"])
    return harness.submit(c.UpdateService(service=service.id, version=service.version, spec=json.dumps(spec)))


def test_a_commit_with_productions_file_gets_nothing_of_productions(clone):
    web, api, mail = (view(clone, f"s_{name}") for name in ("web", "api", "mail"))
    container = web.task_template.container
    assert [(one.address, one.basic_auth) for one in (*web.routes, *api.routes)] == [
        ("staging.test", (PASSWORD,)),
        ("staging.test/api", (PASSWORD,)),
    ]
    assert "URL=https://staging.test/" in container.env
    volumes = {one.target: one.source for one in container.mounts if not one.volume_options.driver_config}
    (shared,) = api.task_template.container.mounts
    assert shared.source.startswith("s_bind.uploads-")
    assert volumes == {
        "/uploads": shared.source,
        "/named": "s_named",
        "/external": "s_external",
        "/nfs": "s_nfs",
    }
    networks = {clone.state.networks[one.target].name: one.aliases for one in web.task_template.networks}
    assert networks == {"s_default": ("web", "shop_web"), "s_proxy": ("web", "shop_web")}
    assert not clone.state.network_named("s_default").view.ipam.config
    assert (web.ports, web.replicas, api.mode.api_name, web.task_template.log_driver) == (
        (),
        1,
        "replicated",
        None,
    )
    assert container.labels.keys() == {NAMESPACE_LABEL, ISOLATED_LABEL}
    assert mail.labels["io.swarmpy.schedule-suspend"] == "true"


def test_a_folder_keeps_its_volume_when_it_moves_into_the_repository(clone):
    before = view(clone, "s_api").task_template.container.mounts[0].source
    clone.push(PRODUCTION.replace("/srv/uploads", "./uploads"))
    assert view(clone, "s_api").task_template.container.mounts[0].source == before


def test_a_clone_may_run_the_sources_pushed_image_that_it_was_made_with_and_no_other(clone):
    made_with, later = (
        Image(
            id=digit * 64,
            name=f"shop-web:{digit}",
            tags=(f"shop-web:{digit}",),
            pushed_for={"shop-web": "shop"},
            config_size=1,
            layers=(),
        )
        for digit in "12"
    )
    clone.put(Put(made_with), Put(later), Put(replace(CLONE, images=(made_with.id,))))
    user = clone.state.users[clone.state.follows["s"].user_id]

    def create(image):
        template = {"ContainerSpec": {"Image": image.name}}
        text = json.dumps({"Name": "s_new", "Labels": {NAMESPACE_LABEL: "s"}, "TaskTemplate": template})
        stack = adapt(clone.state, CLONE, Stack("s", services=((text, ""),)), stored.of(clone.state, "s"))
        ADMIT_STEP(clone.now, clone.state, c.CreateService(id="new", spec=stack.services[0][0]), user)

    create(made_with)
    with pytest.raises(PermissionDenied, match="image=shop-web"):
        create(later)


def mount(**fields):
    return lambda _spec, _task, container: container["Mounts"].append({"Target": "/new", **fields})


def label(key, value):
    return lambda spec, _task, _container: spec["Labels"].update({key: value})


BY_HAND = {
    "cannot write to the node's": mount(Type="bind", Source="/srv/other"),
    "sockets or data": mount(Type="bind", Source="/run/postgresql", ReadOnly=True),
    "Docker socket": mount(Type="bind", Source="/var/run/docker.sock", ReadOnly=True),
    "cannot use the volume": mount(Type="volume", Source="shop_data"),
    "without a driver": mount(Source="s_new", VolumeOptions={"DriverConfig": {"Name": "plugin"}}),
    "capability NET_ADMIN": lambda _spec, _task, container: container.update(CapabilityAdd=["CAP_NET_ADMIN"]),
    "io.swarmpy.privileged": lambda _s, _t, container: container["Labels"].update(
        {"io.swarmpy.privileged": "true"}
    ),
    "io.swarmpy.pid": lambda _spec, _task, container: container["Labels"].update({"io.swarmpy.pid": "host"}),
    "Seccomp": lambda _s, _t, container: container.update(Privileges={"Seccomp": {"Mode": "unconfined"}}),
    "reach only each other": lambda _spec, _task, container: container["Labels"].pop(ISOLATED_LABEL),
    "default network": lambda _spec, task, _container: task.pop("Networks"),
    "log driver": lambda _spec, task, _container: task.update(LogDriver={"Name": "syslog"}),
    "no ports": lambda spec, _task, _container: spec.update(EndpointSpec={"Ports": [{"TargetPort": 80}]}),
    "cannot serve shop.test": label(ROUTES_LABEL, "shop.test,port=80"),
    "other proxies": label("traefik.enable", "true"),
    "another stack": label(NAMESPACE_LABEL, "other"),
}


@pytest.mark.parametrize("message", BY_HAND)
def test_a_change_by_hand_that_breaks_a_limit_is_refused(clone, message):
    with pytest.raises(FailedPrecondition, match=f"s is a clone of shop, so .*{message}"):
        edit(clone, BY_HAND[message])


@pytest.mark.parametrize("path", ["/srv/shop/data", "/srv/shop/data/part", "/srv/shop"])
def test_not_even_a_read_only_mount_shows_a_folder_that_the_source_writes_to(clone, path):
    container = {
        "Image": "web:1",
        "Mounts": [{"Type": "bind", "Source": "/srv/shop/data", "Target": "/data"}],
    }
    spec = {
        "Name": "shop_db",
        "Labels": {NAMESPACE_LABEL: "shop"},
        "TaskTemplate": {"ContainerSpec": container},
    }
    clone.submit(c.CreateService(id="db", spec=json.dumps(spec)))
    with pytest.raises(FailedPrecondition, match="shop keeps data in /srv/shop/data"):
        edit(clone, mount(Type="bind", Source=path, ReadOnly=True))
    edit(clone, mount(Type="bind", Source="/srv/shop/settings", ReadOnly=True))


def test_a_file_that_a_service_would_write_to_is_refused(clone):
    container = {"Image": "web:1", "Mounts": [{"Type": "bind", "Source": "/srv/app.db", "Target": "/app.db"}]}
    text = json.dumps({"Name": "s_new", "TaskTemplate": {"ContainerSpec": container}})
    stack = Stack("s", services=((text, ""),), binds={"/srv/app.db": Bind(data=b"rows")})
    with pytest.raises(StackError, match=r"cannot write to /srv/app\.db"):
        adapt(clone.state, CLONE, stack, stored.of(clone.state, "s"))


def test_a_schedule_stays_suspended_and_a_route_keeps_the_password(clone):
    with pytest.raises(FailedPrecondition, match="stay suspended"):
        edit(clone, label("io.swarmpy.schedule-suspend", "false"), "s_mail")
    lifted = label(ROUTES_LABEL, "staging.test,port=80,basic-auth=none; new.test,port=80")
    with pytest.raises(FailedPrecondition, match=r"route staging\.test keeps its password"):
        edit(clone, lifted)
    edit(clone, label(ROUTES_LABEL, f"staging.test,port=80,basic-auth={PASSWORD.replace('clone', 'ann')}"))
    result = edit(clone, lifted)  # which now removes that user
    assert "keeps the password of its clone" in " ".join(result.warnings)
    assert [one.basic_auth for one in view(clone, "s_web").routes] == [(PASSWORD,)] * 2
    service = clone.state.service_named("s_web")
    clone.submit(
        c.UpdateService(service=service.id, version=service.version, spec=service.spec, rollback="previous")
    )
    assert all(PASSWORD in one.basic_auth for one in view(clone, "s_web").routes)


def test_the_ingress_network_stays_isolated(clone):
    cluster = clone.state.cluster
    opened = Put(replace(cluster, ingress_isolation=False))
    with pytest.raises(FailedPrecondition, match="would reach other stacks"):
        limits.enforce(0, clone.state, None, ([opened], c.Result()))


def random_spec(rng, name):
    """Return a spec as Docker's CLI makes it from a file."""
    bound = {"DriverConfig": {"Name": "local", "Options": {"type": "none", "o": "bind", "device": "/srv/a"}}}
    mounts = [
        {"Type": "bind", "Source": rng.choice(("/srv/a", "/srv/b/", "/etc/localtime", "/var/log"))},
        {"Type": "bind", "Source": "/srv/settings", "ReadOnly": True},
        {"Type": "volume", "Source": rng.choice(("shop_x", "shop-x", "x", "s_x", "y-{{.Task.Slot}}", ""))},
        {"Type": "volume", "Source": "bound", "VolumeOptions": bound},
        {"Type": "tmpfs"},
    ]
    container = {"Image": "web:1", "Env": ["URL=shop.test"]}
    container["Mounts"] = [one | {"Target": f"/{n}"} for n, one in enumerate(mounts) if rng.random() < 0.5]
    networks = [
        {"Target": one} for one in rng.sample(("s_default", "proxy", "shop_default"), rng.randint(0, 2))
    ]
    labels = {
        NAMESPACE_LABEL: "s",
        ROUTES_LABEL: f"{rng.choice(('shop', 'new', 'staging'))}.test/{name},port=80",
    }
    return {
        "Name": f"s_{name}",
        "Labels": labels,
        "TaskTemplate": {"ContainerSpec": container, "Networks": networks},
        "Mode": rng.choice(({"Global": {}}, {"Replicated": {"Replicas": rng.randint(0, 3)}})),
        "EndpointSpec": {"Ports": [{"TargetPort": 80}] * rng.randint(0, 1)},
    }


def test_no_service_joins_a_clone_that_awaits_its_data(clone):
    data = ReleaseData(volumes=(), creates=True)
    clone.put(Put(Release(id="copy", stack="s", number=9, steps=steps.pack([]), data=data)))
    with pytest.raises(FailedPrecondition, match="still being applied"):
        clone.submit(c.CreateService(id="new", spec=json.dumps(random_spec(random.Random(1), "new"))))


def test_an_adapted_spec_is_within_the_limits_and_is_not_adapted_again(clone):
    rng = random.Random(1)
    settings = stored.of(clone.state, "s")
    for number in range(40):
        text = json.dumps(random_spec(rng, f"new{number}"))
        once = adapt(clone.state, CLONE, Stack("s", services=((text, ""),)), settings)
        assert adapt(clone.state, CLONE, once, settings).services == once.services
        clone.submit(c.CreateService(id=f"new{number}", spec=text))
        assert not list(limits.violations(clone.state, CLONE, view(clone, f"s_new{number}")))


@pytest.mark.parametrize(
    ("name", "own"),
    [("shop_db", "s_db"), ("s_db", "s_db"), ("shop-db", "s_db"), ("s-db", "s_db"), ("wp_db", "s_wp_db")],
)
def test_a_name_is_the_same_from_the_sources_specs_and_from_its_file(name, own):
    assert own_name(CLONE, name) == own
