"""DNS resolution: Docker's rules and swarmpy's extensions."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask
from swarmpy.model.network.dataplane import DnsAnswer, DnsQuery
from swarmpy.model.network.tables import Endpoint, NetworkTable, ServiceEntry
from swarmpy.model.objects import Attachment
from swarmpy.plan.agent.network.dns import TTL, Resolver, upstreams


def endpoint(
    key: str, slot: int, address: str, service: str = "s", *, serving: bool = True, **rest
) -> Endpoint:
    return Endpoint(
        id=key, name=f"web.{slot}.{key}", service_id=service, slot=str(slot), node_id="n", vtep="192.0.2.1",
        mac="02:00:00:00:00:01", addresses=(address, f"fd00::{slot}"), serving=serving, **rest,
    )  # fmt: skip


FRONT = NetworkTable(
    id="front", name="Front", vni=4097, mtu=1450, subnets=("10.0.1.0/24",), gateways=("10.0.1.1/24",),
    endpoints=(endpoint("t1", 1, "10.0.1.3", hostname="One"), endpoint("t2", 2, "10.0.1.4"),
               endpoint("t3", 3, "10.0.1.5", serving=False), endpoint("c1", 1, "10.0.1.9", "d")),
    services=(ServiceEntry(id="d", name="db"),
              ServiceEntry(id="s", name="web", aliases=("www",), vips=("10.0.1.2",))),
)  # fmt: skip
BACK = replace(
    FRONT, id="back", name="back", internal=True, endpoints=(endpoint("t1", 1, "10.0.2.3"),),
    services=(ServiceEntry(id="s", name="web", vips=("10.0.2.2",)), ServiceEntry(id="x", name="only", vips=())),
)  # fmt: skip
RESOLVER = Resolver({"front": FRONT, "back": BACK}, {"t2": ("9.9.9.9",)})


def resolve(name: str, kind: str = "A", client: str = "10.0.1.4", network: str = "front") -> DnsAnswer:
    return RESOLVER.answer(DnsQuery(network, client, name, kind))


@pytest.mark.parametrize(
    ("name", "addresses"),
    [
        ("web", ("10.0.1.2",)),
        ("www", ("10.0.1.2",)),
        ("tasks.web", ("10.0.1.3", "10.0.1.4")),
        ("tasks.www", ("10.0.1.3", "10.0.1.4")),
        ("db", ("10.0.1.9",)),
        ("web.3.t3", ("10.0.1.5",)),
        ("one", ("10.0.1.3",)),
        ("1.web", ("10.0.1.3",)),
        ("web.front", ("10.0.1.2",)),
        ("tasks.web.front", ("10.0.1.3", "10.0.1.4")),
    ],
)
def test_names(name: str, addresses: tuple[str, ...]) -> None:
    assert resolve(name) == DnsAnswer(addresses=addresses, ttl=TTL)


def test_service_resolves_for_each_ip_version():
    entry = ServiceEntry(id="s", name="web", vips=("10.0.1.2", "fd00::99"))
    both = Resolver({"front": replace(FRONT, services=(entry,))}, {})

    def found(name: str, kind: str) -> DnsAnswer:
        return both.answer(DnsQuery("front", "10.0.1.4", name, kind))

    assert found("web", "A").addresses == ("10.0.1.2",)
    assert found("web", "AAAA").addresses == ("fd00::99",)
    assert (
        found("9.9.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.d.f.ip6.arpa", "PTR").name
        == "web.Front"
    )


def test_missing_record_type_is_empty_and_unknown_name_is_forwarded():
    assert resolve("web", "AAAA") == DnsAnswer(ttl=TTL)
    assert resolve("tasks.web", "AAAA").addresses == ("fd00::1", "fd00::2")
    assert resolve("web", "TXT") == DnsAnswer(ttl=TTL)
    assert resolve("nope") == DnsAnswer(forward=True, upstream=("9.9.9.9",))
    assert resolve("only") == DnsAnswer(forward=True, upstream=("9.9.9.9",))


def test_client_resolves_only_its_networks():
    assert resolve("only", client="10.0.1.3") == DnsAnswer(ttl=TTL)
    assert resolve("web.back", client="10.0.1.3").addresses == ("10.0.2.2",)
    assert resolve("web.back", client="10.0.1.4").forward


def test_container_does_not_shadow_service_on_other_network() -> None:
    """Nor does a service that is only on the ingress network shadow a container on a user network."""
    mine = endpoint("t1", 1, "10.0.1.3", hostname="db")
    front = replace(
        FRONT, name="a", endpoints=(mine, endpoint("t2", 2, "10.0.1.4", hostname="mesh")), services=()
    )
    back = replace(
        BACK, name="b", endpoints=(mine,), services=(ServiceEntry(id="d", name="db", vips=("10.0.2.9",)),)
    )
    mesh = replace(
        back, id="ingress", name="ingress", ingress=True,
        services=(ServiceEntry(id="m", name="mesh", vips=("10.0.0.9",)),),
    )  # fmt: skip
    both = Resolver({"front": front, "back": back, "ingress": mesh}, {})

    def found(name: str) -> tuple[str, ...]:
        return both.answer(DnsQuery("front", "10.0.1.3", name, "A")).addresses

    assert found("db") == ("10.0.2.9",)
    assert found("db.a") == ("10.0.1.3",)
    assert found("mesh") == ("10.0.1.4",)


def test_no_query_of_an_isolated_task_is_forwarded():
    endpoints = tuple(replace(one, internal=True) for one in FRONT.endpoints)
    resolver = Resolver({"front": replace(FRONT, endpoints=endpoints)}, {"t2": ("192.0.2.1",)})
    assert resolver.answer(DnsQuery("front", "10.0.1.4", "example.com", "A")) == DnsAnswer(refused=True)
    assert resolver.answer(DnsQuery("front", "10.0.1.4", "web", "A")).addresses


def test_internal_network_does_not_forward():
    assert resolve("nope", client="10.0.2.99", network="back") == DnsAnswer(refused=True)
    assert resolve("web", network="gone").refused


@pytest.mark.parametrize("client", ["10.0.1.4", "10.0.2.3"], ids=["open", "internal"])
def test_dns_server_on_client_network_is_left_to_engine(client: str) -> None:
    """The Engine queries from inside the container, which reaches that server even on an internal network."""
    ingress = replace(
        FRONT, id="ingress", name="ingress", ingress=True, subnets=("10.0.0.0/24",), services=()
    )
    back = replace(BACK, subnets=("10.0.2.0/24",))
    tables = {"front": replace(FRONT, endpoints=FRONT.endpoints[1:]), "back": back, "ingress": ingress}
    home, key = ("front", "t2") if client == "10.0.1.4" else ("back", "t1")

    def found(name: str, *servers: str) -> DnsAnswer:
        template = json.dumps({"ContainerSpec": {"Image": "x", "DNSConfig": {"Nameservers": servers}}})
        asked = AssignedTask(
            id=key, service_id="s", service_name="web", slot=1, node_id="n", template=template, endpoint="{}",
            desired=TaskState.RUNNING, networks=(Attachment(network_id="ingress"), Attachment(network_id=home)),
        )  # fmt: skip
        return Resolver(tables, upstreams([asked], tables)).answer(DnsQuery(home, client, name, "A"))

    inner = client.rpartition(".")[0] + ".53"
    assert found("db.corp", "9.9.9.9", inner) == DnsAnswer(passed=True)
    assert found("web", inner).addresses
    # The ingress subnet is usually 10.0.0.0/24, as are many office networks.
    for others in (("9.9.9.9",), ("fd00::53",), ("10.0.3.53", "no address"), ("10.0.0.2",)):
        assert not found("db.corp", *others).passed


def test_later_network_keeps_upstream_servers() -> None:
    """The Engine's resolver gets its servers only when the container is created."""
    tables = {
        "front": replace(FRONT, endpoints=FRONT.endpoints[:1]),
        "back": replace(BACK, subnets=("10.0.2.0/24",)),
    }
    servers = ("10.0.2.53", "9.9.9.9")
    found = Resolver(tables, {"t1": servers}).answer(DnsQuery("front", "10.0.1.3", "db.corp", "A"))
    assert found == DnsAnswer(forward=True, upstream=servers)


def test_slot_name_resolves_to_serving_task():
    """During an update a slot briefly has two tasks, one of them without a container."""
    named = {"hostname": "db-1", "service": "s"}
    old, new = endpoint("old", 1, "10.0.1.3", **named), endpoint("new", 1, "10.0.1.7", serving=False, **named)

    def found(name: str, *ends: Endpoint) -> tuple[str, ...]:
        resolver = Resolver({"front": replace(FRONT, endpoints=ends)}, {})
        return resolver.answer(DnsQuery("front", "10.0.1.3", name, "A")).addresses

    for name in ("1.web", "db-1"):
        assert found(name, old, new) == ("10.0.1.3",)
        assert found(name, new) == ("10.0.1.7",)
        assert found(name, replace(old, serving=False), new) == ("10.0.1.3", "10.0.1.7")
    assert found("web.1.new", old, new) == ("10.0.1.7",)


def test_compose_s_container_name_resolves_unless_it_has_another_meaning():
    web = ServiceEntry(id="s", name="My-Shop_web", stack="My-Shop")

    def found(name, other=ServiceEntry(id="d", name="db"), **fields):  # noqa: B008  it is frozen
        resolver = Resolver({"front": replace(FRONT, services=(other, web), **fields)}, {})
        return resolver.answer(DnsQuery("front", "10.0.1.9", name, "A")).addresses

    assert [found(f"my-shop-web-{slot}") for slot in (1, 2, 4)] == [("10.0.1.3",), ("10.0.1.4",), ()]
    assert found("my-shop-web-1", ServiceEntry(id="d", name="my-shop-web-1")) == ("10.0.1.9",)
    assert found("my-shop-web-1", ServiceEntry(id="d", name="my_shop-web", stack="my")) == ()
    assert found("my-shop-web-1", ingress=True) == ()
    assert [found(f"my-shop-web-1.{network}") for network in ("front", "com")] == [("10.0.1.3",), ()]


def test_reverse():
    assert resolve("3.1.0.10.in-addr.arpa", "PTR") == DnsAnswer(name="web.1.t1.Front", ttl=TTL)
    assert resolve("2.1.0.10.in-addr.arpa", "PTR") == DnsAnswer(name="web.Front", ttl=TTL)
    assert resolve("8.8.8.8.in-addr.arpa", "PTR").forward
    assert resolve("x.8.8.8.in-addr.arpa", "PTR").forward
    digits = ".".join("2" + "0" * 27 + "00df")
    assert resolve(f"{digits}.ip6.arpa", "PTR") == DnsAnswer(name="web.2.t2.Front", ttl=TTL)


@pytest.mark.parametrize(
    ("name", "addresses"),
    [
        ("api", ("10.0.2.10",)),
        ("backend", ("10.0.2.10",)),
        ("web", ("10.0.1.10",)),
        ("peers", ("10.0.1.10", "10.0.1.20")),
        ("blog_api", ("10.0.1.20",)),
        ("api.common", ("10.0.1.20",)),
    ],
)
def test_own_stack_comes_first_on_a_shared_network(name: str, addresses: tuple[str, ...]) -> None:
    def entry(service: str, vip: str, *aliases: str) -> ServiceEntry:
        return ServiceEntry(id=service, name=service, aliases=aliases, vips=(vip,), stack=service[:4])

    web = entry("shop_web", "10.0.1.10", "web", "peers")
    foreign = entry("blog_api", "10.0.1.20", "api", "backend", "web", "peers")
    client = endpoint("t1", 1, "10.0.1.3", web.id)
    common = replace(FRONT, name="common", endpoints=(client,), services=(web, foreign))
    own = replace(BACK, name="shop_default", services=(entry("shop_api", "10.0.2.10", "api", "backend"),))
    resolver = Resolver({"front": common, "back": own}, {})
    assert resolver.answer(DnsQuery("front", "10.0.1.3", name, "A")).addresses == addresses


@pytest.mark.parametrize("network", ["front", "back"], ids=["shared network", "own network"])
def test_another_stack_cannot_take_over_a_hostname(network: str) -> None:
    """An imported volume can give a task any hostname of the Engine's form, past admission."""
    name = "0123456789ab"
    services = tuple(
        ServiceEntry(id=key, name=key, stack=key[:4]) for key in ("shop_web", "shop_mq", "blog_mq")
    )
    client = endpoint("t1", 1, "10.0.1.3", "shop_web")
    own = endpoint("t2", 2, "10.0.9.2", "shop_mq", hostname=name)
    members = {"front": [client, endpoint("t3", 3, "10.0.1.66", "blog_mq", hostname=name)], "back": [client]}
    members[network].append(own)
    tables = {
        "front": replace(FRONT, name="common", endpoints=tuple(members["front"]), services=services),
        "back": replace(BACK, name="shop_default", endpoints=tuple(members["back"]), services=services),
    }
    assert Resolver(tables, {}).answer(DnsQuery("front", "10.0.1.3", name, "A")).addresses == ("10.0.9.2",)


@pytest.mark.parametrize("suffix", ["", ".front"])
@pytest.mark.parametrize(("stack", "addresses"), [("blog", ("10.0.1.66",)), ("shop", ()), ("", ())])
def test_only_its_own_stack_resolves_an_imported_hostname(stack: str, addresses: tuple, suffix: str) -> None:
    """No other container has the name at the moment, as while its rightful owner restarts."""
    name = "0123456789ab"
    imported = endpoint("t3", 3, "10.0.1.66", "mq", hostname=name, has_private_hostname=True)
    services = (ServiceEntry(id="mq", name="mq", stack="blog"), ServiceEntry(id="s", name="web", stack=stack))
    table = replace(FRONT, endpoints=(endpoint("t1", 1, "10.0.1.3"), imported), services=services)
    resolver = Resolver({"front": table}, {})
    assert resolver.answer(DnsQuery("front", "10.0.1.3", name + suffix, "A")).addresses == addresses
    assert resolver.answer(DnsQuery("front", "10.0.1.3", imported.name, "A")).addresses == ("10.0.1.66",)
