"""A preview is the whole application, and whatever names a part of it means its own."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.features.git.plan import deployment, preview_grants, preview_hosts, preview_specs, previews
from swarmpy.features.git.plan.builds import Section
from swarmpy.features.stacks.plan import reading
from swarmpy.features.stacks.plan.copies import references
from swarmpy.features.stacks.plan.deploy import StackError
from swarmpy.model import commands as c
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import ROUTES_LABEL, dependencies
from swarmpy.model.labels.routes import parse_host
from swarmpy.model.objects import Certificate, ComposeReading
from swarmpy.state.changes import Put
from tests.features.git.commits import commits
from tests.features.git.plan_harness import CART, REPOSITORY, SETTINGS, Harness, plan, service

__all__ = ["commits"]

OWN = "feature-cart.preview.test"
API = "feature-cart--api.preview.test"


@pytest.fixture
def h():
    harness = Harness()
    harness.create_ingress()
    harness.poll(cart="1")
    return harness


def routed(**routes):
    return [{"Name": name, "Labels": {ROUTES_LABEL: text}} for name, text in routes.items()]


def confine(h, *specs, sections=None):
    return list(preview_specs.confine(h.now, h.state, h.state.follows[CART], list(specs), sections or []))


def give_all(h, *grants):
    settings = replace(SETTINGS, preview_grants=grants)
    h.submit(c.FollowStack(stack="shop", repository=REPOSITORY, settings=settings))


def test_each_host_has_a_preview_host_which_the_application_learns(h):
    routes = "api.shop.test,port=80; shop.test,port=80; www.shop.test,redirect=shop.test"
    spec = service(CART, routes, Env=["ORIGINS=https://shop.test,https://api.shop.test/v1"])
    arguments = {"API": "https://api.shop.test"}
    sections = [Section(names=("a",), where="", dockerfile="", arguments=arguments)]
    assert confine(h, spec, sections=sections) == []
    www = "feature-cart--www.preview.test"
    assert spec["Labels"][ROUTES_LABEL] == f"{API},port=80; {OWN},port=80; {www},redirect={OWN}"
    assert spec["TaskTemplate"]["ContainerSpec"]["Env"] == [f"ORIGINS=https://{OWN},https://{API}/v1"]
    assert sections[0].arguments == {"API": f"https://{API}"}
    h.submit(preview_grants.for_hosts(h.state, h.state.follows[CART], preview_hosts.served([spec])))
    assert [step.action for step in plan(h, CART, spec)] == ["create"]
    h.submit(preview_grants.for_hosts(h.state, h.state.follows[CART], {API, "other--api.preview.test"}))
    assert h.state.grants[CART].grants == (f"host={API}", f"host={OWN}")


def test_a_preview_from_0_4_keeps_its_host_on_the_same_service():
    hosts = preview_hosts.assign(OWN, routed(api="api.shop.test", web="shop.test"), routed(api=OWN))
    assert hosts == {"api.shop.test": OWN, "shop.test": "feature-cart--shop.preview.test"}


HOSTS = st.sampled_from(["shop.test", "shop.example", "api.shop.test", "*.shop.test", f"{'a' * 63}.test"])


@given(st.sampled_from(["a", "xn", "b" * 40, "b" * 63]), st.lists(st.lists(HOSTS, min_size=1, unique=True)))
def test_hosts_are_valid_distinct_and_the_same_for_the_next_commit(branch, listed):
    own = f"{branch}.preview.test"
    services = routed(**{f"s{index}": ";".join(names) for index, names in enumerate(listed)})
    hosts = preview_hosts.assign(own, services, [])
    assert len(set(hosts.values())) == len(preview_hosts.served(services))
    assert set(preview_hosts.variables(own, services, []).values()) == set(hosts.values())
    for host in hosts.values():
        assert parse_host(host).partition(".")[2] == "preview.test"
        assert host[2:4] != "--"
        assert preview_hosts.is_own(own, host)
    deployed = routed(**{f"s{index}": ";".join(map(hosts.get, names)) for index, names in enumerate(listed)})
    assert preview_hosts.assign(own, services, deployed) == hosts


@pytest.mark.parametrize("text", ["A={}", '["https://{}:443/x"]', "wss://user:word@{}", "Host: {}", "a,{},b"])
def test_a_host_is_replaced(text):
    assert references.replace_in(text.format("Shop.test"), {"shop.test": OWN}) == text.format(OWN)


@pytest.mark.parametrize(
    "text", ["a@shop.test", "smtp.shop.test", "my-shop.test", "shop.test.org", "/srv/shop.test", "localhost"]
)
def test_what_only_resembles_a_host_stays(text):
    assert references.replace_in(text, {"shop.test": OWN, "localhost": API}) == text


def test_productions_service_names_mean_the_previews_own(h):
    web, db = service(CART), service(CART) | {"Name": f"{CART}_db"}
    web["Labels"][dependencies.LABEL] = "shop_db:healthy,bank_db"
    db["TaskTemplate"]["Networks"] = [{"Target": f"{CART}_default", "Aliases": ["db"]}, {"Target": "host"}]
    confine(h, web, db)
    assert web["Labels"][dependencies.LABEL] == f"{CART}_db:healthy,bank_db"
    assert [one.get("Aliases") for one in db["TaskTemplate"]["Networks"]] == [["db", "shop_db"], None]


def test_productions_fixed_addresses_are_left_out(h):
    spec = service(CART, "shop.test,port=80", DNSConfig={"Nameservers": ["10.9.0.2"]})
    spec["TaskTemplate"]["Networks"] = [
        {"Target": "n", "DriverOpts": {"io.swarmpy.ipv4-address": "10.9.0.2"}}
    ]
    assert ["10.9.0.2" in note for note in confine(h, spec)] == [True, True]
    assert "10.9.0.2" not in str(spec)


def test_labels_for_other_proxies_are_left_out(h):
    spec = service(CART, Labels={"traefik.enable": "true", "team": "a"})
    spec["Labels"]["caddy"] = "shop.test"
    assert "other proxies" in confine(h, spec)[0]
    assert spec["TaskTemplate"]["ContainerSpec"]["Labels"] == {"team": "a"}
    assert plan(h, CART, spec)


def test_each_host_counts_towards_the_weeks_certificates(h):
    hosts = (f"{number}.preview.test" for number in range(previews.WEEKLY_CERTIFICATES - 1))
    h.put(*(Put(Certificate(id=host, host=host, issuer="https://ca.test")) for host in hosts))
    spec = service(CART, "api.shop.test; shop.test")
    confine(h, spec)
    assert spec["Labels"][ROUTES_LABEL] == f"{API},tls=internal; {OWN}"


def test_a_grant_for_all_previews_reaches_present_and_later_ones_but_not_production(h):
    give_all(h, "capability=ipc_lock")
    h.poll(cart="1", later="2")
    assert h.builds(CART) == [("1", "superseded"), ("1", "building")]
    for stack in (CART, previews.stack_name("shop", "feature/later")):
        assert plan(h, stack, service(stack, CapabilityAdd=["IPC_LOCK"]))
    with pytest.raises(StackError):
        plan(h, "shop", service("shop", CapabilityAdd=["IPC_LOCK"]))
    give_all(h)
    assert h.state.grants[CART].grants == (f"host={OWN}",)


@pytest.mark.parametrize(
    "grant",
    ["volume=a", "secret=a", "bind-ro=/a", "host=a.test", "port=80", "network=a", "push=a", "privileged"],
)
def test_previews_get_no_grant_that_shares_anything(h, grant):
    with pytest.raises(InvalidArgument, match="could share"):
        give_all(h, grant)


def test_a_refusal_advises_only_grants_that_share_nothing(h):
    preview = h.state.follows[CART]
    mounts = [{"Type": "bind", "Source": "/srv/shop", "Target": "/data"}]
    request = deployment.Request(services=[service(CART, CapabilityAdd=["IPC_LOCK"], Mounts=mounts)])
    obstacles = preview_grants.PreviewObstacles(preview, ["managers"], {})
    with pytest.raises(StackError) as caught:
        deployment.checked_stack(h.state, deployment.deployer(h.state, preview), request, {}, obstacles)
    message = caught.value.error.message
    assert "bind=/srv/shop, which a preview would share" in message
    assert message.endswith("follow --preview-grant capability=IPC_LOCK --preview-grant managers shop")


def test_a_new_preview_reads_each_service_as_production_does(commits, monkeypatch):
    command = "serve ${SWARMPY_PREVIEW_HOST:-live} && b"
    text = f"services:\n  web: {{image: 'web:1', command: '{command}', entrypoint: []}}\n"
    commits.put(Put(ComposeReading(id="s")))
    with monkeypatch.context() as patch:
        patch.setattr(reading, "keeps", lambda *_: "everything")  # as during the upgrade
        commits.push(text)
    commits.follow(previews="cart", preview_domain="p.test")
    commits.push(f"{text}  new: {{image: 'web:1', entrypoint: []}}\n")
    [preview] = (one.id for one in commits.state.follows if one.parent)
    for _ in range(2):
        commits.push((commits.folder / "compose.yaml").read_text() + "# again\n", stack=preview)
        web, new = (
            commits.state.service_named(f"{preview}_{key}").view.task_template.container
            for key in ("web", "new")
        )
        assert (web.command, web.args[2:], new.command) == ((), ("&&", "b"), ("",))
