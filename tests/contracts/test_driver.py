"""The network driver against a real Engine, used as described in docs/design/networking.md."""

import asyncio
import json
import re
from collections.abc import AsyncIterator, Iterator
from functools import partial
from pathlib import Path

import dns.message
import dns.query
import docker
import docker.errors
import pytest
from docker.utils import version_gte

from swarmpy.adapters.dns import NetworkDnsServers
from swarmpy.adapters.docker import DockerEngine
from swarmpy.adapters.docker.networks import NETWORK_DRIVER, NETWORK_LABEL
from swarmpy.adapters.driver import NetworkDriver
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftBalancer
from swarmpy.adapters.nftables.dns_bypass import DnsBypassBalancer
from swarmpy.model.network.dataplane import DnsAnswer, DnsPath, DnsQuery
from swarmpy.model.network.tables import Endpoint, NetworkTable, ServiceEntry
from swarmpy.plan.agent.network.dns import Resolver
from swarmpy.plan.agent.network.endpoints import dns_host_config, local_networks
from swarmpy.plan.agent.network.local_tables import SandboxTables
from swarmpy.ports import EngineError, SandboxTable
from tests.contracts.netengine import DRIVER, NetEngine, VethHandler, create, options

pytestmark = [pytest.mark.lab, pytest.mark.timeout(120)]

SHOW_NETWORK_SCRIPT = "busybox ip -o addr; busybox ip -o link; busybox ip route; cat /etc/resolv.conf"
A = options("10.77.0.5/24 fd77::5/64", "02:00:00:00:77:05", "ova")
B = options("10.78.0.6/24", "02:00:00:00:78:06", "ovb")


@pytest.fixture(scope="module")
def engine() -> Iterator[NetEngine]:
    engine = NetEngine()
    try:
        engine.start()
        engine.load_image()
        yield engine
    finally:
        engine.stop()


@pytest.fixture
def plumber(engine: NetEngine) -> VethHandler:
    return VethHandler(engine)


@pytest.fixture
async def driver(engine: NetEngine, plumber: VethHandler) -> AsyncIterator[NetworkDriver]:
    driver = NetworkDriver(engine.socket)
    await driver.start(plumber)
    yield driver
    await driver.stop()


@pytest.fixture
async def client(engine: NetEngine, driver: NetworkDriver) -> AsyncIterator[docker.APIClient]:
    client = engine.client()
    await asyncio.to_thread(networks, client)
    yield client
    for container in client.containers(all=True):
        await asyncio.to_thread(client.remove_container, container["Id"], force=True)
    client.close()
    assert engine.ports() == set()


def networks(client: docker.APIClient) -> None:
    have = {network["Name"] for network in client.networks()}
    for name in {"ova", "ovb"} - have:
        client.create_network(name, driver=DRIVER, ipam={"Driver": "null"}, check_duplicate=True)


async def started(client: docker.APIClient, container: str) -> int:
    await asyncio.to_thread(client.start, container)
    return int(client.inspect_container(container)["State"]["Pid"])


async def output(client: docker.APIClient, container: str) -> str:
    await asyncio.to_thread(client.start, container)
    await asyncio.to_thread(client.wait, container)
    return (await asyncio.to_thread(client.logs, container)).decode()


async def look_up(client: docker.APIClient, container: str, name: str) -> str:
    command = client.exec_create(container, ["busybox", "nslookup", name])
    return (await asyncio.to_thread(client.exec_start, command)).decode()


def inside(engine: NetEngine, pid: int) -> str:
    return engine.run("nsenter", "-t", str(pid), "--net", "ip", "-o", "addr")


async def test_both_networks_are_attached_before_the_process_starts(client, plumber) -> None:
    text = await output(client, create(client, {"ova": A, "ovb": B}, SHOW_NETWORK_SCRIPT))
    for word in ("10.77.0.5/24", "fd77::5/64", "02:00:00:00:77:05", "10.78.0.6/24", "02:00:00:00:78:06"):
        assert word in text
    lines = text.splitlines()
    assert any("ova" in line and "10.77.0.5/24" in line for line in lines)
    assert any("ovb" in line and "mtu 1450" in line and ",UP" in line for line in lines), text
    assert "nameserver 127.0.0.11" in text
    assert len(plumber.said("create")) == len(plumber.said("join")) == 2


async def test_recreated_network_replaces_the_engine_network(client, engine) -> None:
    """A recreated network has a new ID, so the Engine's network of that name is recreated too."""
    ours = NetworkDriver(engine.root / "plugins" / f"{NETWORK_DRIVER}.sock")
    await ours.start(VethHandler(engine))
    port = DockerEngine(engine.url)
    try:
        for network_id in ("first", "first", "second"):
            await port.ensure_network("back", network_id)
            assert await port.networks() == {"back": network_id}
        container = create(client, {"back": A}, "sleep 60")
        await started(client, container)
        with pytest.raises(EngineError, match="containers on a deleted network named back") as refused:
            await port.ensure_network("back", "third")
        assert refused.value.conflict
        assert await port.networks() == {"back": "second"}
        await asyncio.to_thread(client.remove_container, container, force=True)
        await port.ensure_network("back", "third")
        assert await port.networks() == {"back": "third"}
        with pytest.raises(EngineError, match="already has a local network named ova") as refused:
            await port.ensure_network("ova", "fourth")
        assert refused.value.conflict
        await port.remove_network("back")
    finally:
        await port.close()
        await ours.stop()


async def test_egress_uses_engine_gateway_unless_isolated(client) -> None:
    text = await output(client, create(client, {"ova": A}, SHOW_NETWORK_SCRIPT))
    assert "default via" in text
    text = await output(
        client, create(client, {"ova": {**A, "io.swarmpy.isolated": "1"}}, SHOW_NETWORK_SCRIPT)
    )
    assert "10.77.0.0/24 dev ova" in text
    assert "default" not in text
    assert "eth" not in text.replace("link/ether", "").replace("ethernet", "")


async def test_extra_subnets_are_routed_over_the_network_link(client) -> None:
    more = {**A, "io.swarmpy.beside": "10.79.0.0/24 fd79::/64"}
    asked = "busybox ip route get 10.79.0.9; busybox ip route get fd79::9"
    text = await output(client, create(client, {"ova": more}, asked))
    assert re.search(r"10\.79\.0\.9 dev ova\d+ +src 10\.77\.0\.5", text), text
    assert re.search(r"fd79::9 .*dev ova\d+ .*src fd77::5", text), text


async def test_dns_queries_go_through_the_engine_resolver(client, engine, tmp_path) -> None:
    """The server in HostConfig.Dns sees the container's address on that network as the source."""
    asked: list[DnsQuery] = []

    def resolve(query: DnsQuery) -> DnsAnswer:
        asked.append(query)
        known = {
            "web": DnsAnswer(addresses=("10.77.0.99",)),
            "tasks.web": DnsAnswer(addresses=("10.77.0.98",)),
        }
        return known.get(query.name, DnsAnswer(refused=True))

    names = NetworkDnsServers(resolve, resolv_conf=tmp_path / "none")
    engine.run("ip", "addr", "replace", "10.77.0.1/24", "dev", "swbr")
    await names.serve("net", engine.namespace, ["10.77.0.1"])
    script = (
        "for name in web tasks.web; do busybox nslookup $name; done; busybox nslookup missing || echo none"
    )
    text = await output(client, create(client, {"ova": A, "ovb": B}, script))
    await names.stop()
    assert "10.77.0.99" in text
    assert "10.77.0.98" in text
    assert text.rstrip().endswith("none")
    assert {(query.network_id, query.client) for query in asked} == {("net", "10.77.0.5")}
    assert {query.name for query in asked} == {"web", "tasks.web", "missing"}


@pytest.mark.parametrize("more", [{}, {"io.swarmpy.isolated": "1"}], ids=["open", "isolated"])
async def test_unknown_names_go_to_a_container_only_dns_server(client, engine, more) -> None:
    """With `--dns 10.77.0.53`, the server is another container on the network.

    An Engine that forwards nothing from internal networks never asks it, but service names resolve there too.
    """
    asked: set[str] = set()

    def others(query: DnsQuery) -> DnsAnswer:
        asked.add(query.name)
        return DnsAnswer(addresses=("192.0.2.7",)) if query.name == "db.corp" else DnsAnswer(refused=True)

    table = NetworkTable(
        id="net", name="ova", vni=4097, mtu=1450, subnets=("10.77.0.0/24",), gateways=("10.77.0.1/24",),
        internal=bool(more), services=(ServiceEntry(id="s", name="web", vips=("10.77.0.99",)),),
        endpoints=(Endpoint(id="t", name="t", node_id="n", vtep="", mac="", addresses=("10.77.0.5",)),),
    )  # fmt: skip
    ours = NetworkDnsServers(Resolver({"net": table}, {"t": ()}).answer)
    theirs = NetworkDnsServers(others)
    engine.run("ip", "addr", "replace", "10.77.0.1/24", "dev", "swbr")
    server = create(client, {"ova": options("10.77.0.53/24", "02:00:00:00:77:53")})
    try:
        await ours.serve("net", engine.namespace, ["10.77.0.1"])
        await theirs.serve("net", f"/proc/{await started(client, server)}/ns/net", ["10.77.0.53"])
        told = dns_host_config({"Dns": ["10.77.0.53"]}, list(local_networks({"net": table}, "n").values()))
        container = create(client, {"ova": {**A, **more}}, **told)
        sandbox = f"/proc/{await started(client, container)}/ns/net"
        engine_forwards = "10.77.0.99" in await look_up(client, container, "web")
        rules = SandboxTable(dns=SandboxTables({"net": table}).table("t").dns)
        await DnsBypassBalancer(NftBalancer()).apply(sandbox, rules, None)
        web, corp, missing = [
            await look_up(client, container, name) for name in ("web", "db.corp", "missing")
        ]
    finally:
        await ours.stop()
        await theirs.stop()
    assert engine_forwards or more
    assert "10.77.0.99" in web
    assert ("192.0.2.7" if engine_forwards else "SERVFAIL") in corp
    assert "can't find missing" in missing
    assert asked == ({"db.corp", "missing"} if engine_forwards else set())


async def test_large_answer_reaches_an_isolated_container(client, engine) -> None:
    """It does not fit a datagram of 512 bytes, so the client asks again over TCP."""
    addresses = tuple(f"10.77.0.{number}" for number in range(100, 160))
    names = NetworkDnsServers(lambda _: DnsAnswer(addresses=addresses))
    engine.run("ip", "addr", "replace", "10.77.0.1/24", "dev", "swbr")
    container = create(client, {"ova": {**A, "io.swarmpy.isolated": "1"}})
    sandbox = f"/proc/{await started(client, container)}/ns/net"
    rules = SandboxTable(dns=DnsPath("10.77.0.5", "10.77.0.1", internal=True))
    await DnsBypassBalancer(NftBalancer()).apply(sandbox, rules, None)
    await names.serve("net", engine.namespace, ["10.77.0.1"])
    ask = partial(dns.query.udp_with_fallback, dns.message.make_query("tasks.web", "A"), "127.0.0.11", 20)
    try:
        reply, used_tcp = await asyncio.to_thread(run_in_netns, sandbox, ask)
    finally:
        await names.stop()
    assert used_tcp
    assert {record.address for record in reply.answer[0]} == set(addresses)


async def test_restarted_container_keeps_its_addresses(client, engine, plumber) -> None:
    container = create(client, {"ova": A})
    await started(client, container)
    await asyncio.to_thread(client.restart, container, 0)
    pid = int(client.inspect_container(container)["State"]["Pid"])
    assert "10.77.0.5/24" in inside(engine, pid)
    first, second = plumber.said("join")
    assert first != second
    assert first in plumber.said("leave")
    assert len(engine.ports()) == 1


async def test_container_outlives_driver_and_next_driver_detaches_it(client, engine, driver, plumber) -> None:
    container = create(client, {"ova": A})
    pid = await started(client, container)
    await driver.stop()
    assert not engine.socket.exists()
    removal = asyncio.create_task(asyncio.to_thread(client.remove_container, container, force=True))
    while Path(f"/proc/{pid}").exists():
        await asyncio.sleep(0.05)
    assert len(engine.ports()) == 1  # the process exited while the driver was down
    successor = VethHandler(engine)
    again = NetworkDriver(engine.socket)
    await again.start(successor)
    await removal
    assert successor.said("create") == successor.said("join") == []
    assert set(successor.said("leave")) == set(plumber.said("join"))
    assert engine.ports() == set()
    await again.stop()
    await driver.start(plumber)


@pytest.mark.parametrize("away", [False, True], ids=["driver there", "driver away"])
async def test_a_container_outlives_the_engine(client, engine, driver, plumber, away) -> None:
    container = create(client, {"ova": A, "ovb": B})
    pid = await started(client, container)
    calls = list(plumber.calls)
    await asyncio.to_thread(engine.kill_dockerd)
    if away:
        await driver.stop()
    logged = len(engine.log())
    await asyncio.to_thread(engine.start_dockerd)
    if not (
        away and version_gte(client.api_version, "1.47")
    ):  # since 27.5 the Engine makes a call for each container's ports
        assert "retrying in" not in engine.log()[logged:], "the Engine waited for the driver"
    if away:
        await driver.start(plumber)
    assert int(client.inspect_container(container)["State"]["Pid"]) == pid
    assert plumber.calls == calls  # no call was repeated
    assert "10.77.0.5/24" in inside(engine, pid)
    assert "10.78.0.6/24" in inside(engine, pid)
    await asyncio.to_thread(client.remove_container, container, force=True)
    assert set(plumber.said("leave")) == set(plumber.said("join"))
    # The restarted Engine still has its networks.
    text = await output(client, create(client, {"ova": A}, SHOW_NETWORK_SCRIPT))
    assert "10.77.0.5/24" in text


async def test_hanging_in_join_delays_only_that_container(client, engine, plumber) -> None:
    stuck = create(client, {"ova": {**A, "io.swarmpy.hang": "1"}})
    fine = create(client, {"ova": B})
    other = engine.client()
    start = asyncio.create_task(asyncio.to_thread(other.start, stuck))
    await asyncio.to_thread(plumber.hanging.wait, 10)
    await started(client, fine)
    assert len(client.containers()) == 1
    assert not start.done()
    plumber.release.set()
    await start
    assert len(client.containers()) == 2
    other.close()


async def test_hung_join_fails_at_the_deadline(client, driver) -> None:
    driver._timeout = 1
    with pytest.raises(docker.errors.APIError, match="could not attach the endpoint within 1 s"):
        await asyncio.to_thread(client.start, create(client, {"ova": {**A, "io.swarmpy.hang": "1"}}))
    driver._timeout = 20


async def test_driver_error_reaches_the_user(client, engine, plumber) -> None:
    container = create(client, {"ova": A, "ovb": {}})
    for _ in range(20):
        with pytest.raises(docker.errors.APIError, match="this container is nobody's: attach it"):
            await asyncio.to_thread(client.start, container)
        assert engine.ports() == set()  # endpoints attached earlier are rolled back
        if plumber.said("join"):
            return  # the join order varies: this time the good network came first
    pytest.fail("the Engine never joined the good network first")


async def test_engine_assigned_address_is_rejected(client, engine) -> None:
    given = {"Subnet": "10.77.0.0/24", "Gateway": "10.77.0.1"}
    ipam = {"Driver": "default", "Config": [given]}
    await asyncio.to_thread(client.create_network, "chosen", driver=DRIVER, ipam=ipam)
    # The Engine's first free address is 10.77.0.2.
    with pytest.raises(docker.errors.APIError, match="IPAM driver 'null'"):
        await asyncio.to_thread(client.start, create(client, {"chosen": A}))
    same = options("10.77.0.2/24", "02:00:00:00:77:02")
    seen = create(client, {"chosen": same})
    await started(client, seen)
    shown = client.inspect_container(seen)["NetworkSettings"]["Networks"]["chosen"]
    assert (shown["IPAddress"], shown["MacAddress"]) == ("10.77.0.2", "02:00:00:00:77:02"), json.dumps(shown)
    await asyncio.to_thread(client.remove_container, seen, force=True)
    for left in client.containers(all=True):
        client.remove_container(left["Id"])
    await asyncio.to_thread(client.remove_network, "chosen")


# ---------------------------------------------------------------- swarmpy networks in the Engine


@pytest.fixture
async def ours(
    engine: NetEngine, client: docker.APIClient, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[DockerEngine]:
    """The Engine port, configured to create networks with the driver under test."""
    monkeypatch.setattr("swarmpy.adapters.docker.networks.NETWORK_DRIVER", DRIVER)
    made = DockerEngine(engine.url)
    yield made
    for network in client.networks(filters={"label": [NETWORK_LABEL]}):
        await asyncio.to_thread(client.remove_network, network["Id"])
    await made.close()


async def test_concurrent_requests_create_one_network(client: docker.APIClient, ours: DockerEngine) -> None:
    for number in range(4):  # the Engine's own duplicate check is racy
        name = f"front{number}"
        await asyncio.gather(*(ours.ensure_network(name, f"id{number}") for _ in range(8)))
        assert len(await asyncio.to_thread(client.networks, [name])) == 1
        assert (await ours.networks())[name] == f"id{number}"


async def test_duplicate_network_is_removed_and_the_used_one_kept(
    client: docker.APIClient, ours: DockerEngine
) -> None:
    def make() -> str:
        answer = client.create_network(
            "front",
            driver=DRIVER,
            ipam={"Driver": "null"},
            labels={NETWORK_LABEL: "id"},
            check_duplicate=False,
        )
        return str(answer["Id"])

    used = await asyncio.to_thread(make)
    container = create(client, {used: A})
    await started(client, container)
    if version_gte(client.api_version, "1.44"):  # these Engines reject duplicate names
        with pytest.raises(docker.errors.APIError, match="already exists"):
            await asyncio.to_thread(make)
    else:
        others = [await asyncio.to_thread(make) for _ in range(2)]
        assert len({used, *others}) == 3
    await ours.ensure_network("front", "id")
    assert [item["Id"] for item in await asyncio.to_thread(client.networks, ["front"])] == [used]
    await asyncio.to_thread(client.remove_container, container, force=True)
