"""Network tables, and a fake kernel that applies the actions of the agent's network planner."""

from dataclasses import replace

from msgspec.structs import replace as with_

from swarmpy.model.network.dataplane import ObservedLink
from swarmpy.model.network.tables import Endpoint, IngressNode, NetworkTable, PublishedPort, ServiceEntry
from swarmpy.plan.agent.network import firewall
from swarmpy.plan.agent.network import reconcile as p

ME, OTHER = "node-a", "node-b"


def endpoint(number: int, node: str = ME, *, serving: bool = True, service: str = "s") -> Endpoint:
    return Endpoint(
        id=f"t{number}", name=f"web.{number}.t{number}", service_id=service, slot=str(number), node_id=node,
        vtep="192.0.2.1" if node == ME else "192.0.2.2", mac=f"02:00:00:00:00:{number:02x}",
        addresses=(f"10.0.1.{number}",), serving=serving,
    )  # fmt: skip


def table(*endpoints: Endpoint, **rest) -> NetworkTable:
    base = NetworkTable(
        id="n1", name="front", vni=4097, mtu=1450, subnets=("10.0.1.0/24",), gateways=("10.0.1.1/24",),
        endpoints=endpoints, services=(ServiceEntry(id="s", name="web", vips=("10.0.1.100",)),),
    )  # fmt: skip
    return with_(base, **rest)


def mesh(*endpoints: Endpoint, source: str = "preserve") -> NetworkTable:
    nodes = tuple(
        IngressNode(id=node, number=number, vtep=vtep, mac=f"02:00:00:00:01:0{number}", addresses=(f"10.0.0.{number}",))
        for node, number, vtep in ((ME, 2, "192.0.2.1"), (OTHER, 3, "192.0.2.2"))
    )  # fmt: skip
    port = PublishedPort(service_id="s", protocol="tcp", published=8080, target=80, source=source)
    moved = tuple(
        with_(item, addresses=(item.addresses[0].replace("10.0.1", "10.0.0"),)) for item in endpoints
    )
    return table(*moved, id="ingress", name="ingress", ingress=True, nodes=nodes, ports=(port,),
                 subnets=("10.0.0.0/24",), gateways=("10.0.0.1/24",))  # fmt: skip


class Kernel:
    """A fake kernel that applies actions as the real adapters do."""

    def __init__(self, *tables: NetworkTable, sandboxes: dict[str, str] | None = None) -> None:
        self.state = p.NetworkState(
            ME,
            "192.0.2.1",
            {item.id: item for item in tables},
            links={},
            sandboxes=sandboxes or {},
            complete=True,
        )

    def run(self) -> list[p.Action]:
        done: list[p.Action] = []
        while actions := p.plan(self.state):
            for action in actions:
                self.do(action)
            done += actions
            assert len(done) < 1000, "never at rest"
        return done

    def do(self, action: p.Action) -> None:
        state, links = self.state, dict(self.state.links)
        match action:
            case firewall.SetFirewall(wanted):
                self.state = replace(
                    state, security=replace(state.security, firewall=wanted, firewall_leftover=False)
                )
            case firewall.SetIpsec(wanted):
                self.state = replace(
                    state, security=replace(state.security, ipsec=wanted, ipsec_leftover=False)
                )
            case p.EnsureLink(link):
                old = links.get(link.network_id) or ObservedLink(link.network_id, None)
                links[link.network_id] = replace(old, link=link)
            case p.UpdateForwarding(network_id, add, remove):
                known = dict(links[network_id].neighbours)
                for item in remove:
                    assert known.pop(item.mac) == item
                known.update({entry.mac: entry for entry in add})
                links[network_id] = replace(links[network_id], neighbours=known)
            case p.RemoveVeth(network_id, endpoint_id):
                plugs = {key: one for key, one in links[network_id].plugs.items() if key != endpoint_id}
                links[network_id] = replace(links[network_id], plugs=plugs)
            case p.RemoveLink(network_id):
                del links[network_id]
            case p.ProgramBalancer(path, wanted, before):
                assert state.programmed.get(path) == before
                self.state = replace(state, programmed={**state.programmed, path: wanted})
            case p.SetMesh(wanted, before):
                assert state.mesh == before
                self.state = replace(state, mesh=wanted)
            case p.ServeDns(network_id, addresses):
                served = {key: one for key, one in state.dns_addresses.items() if key != network_id}
                self.state = replace(
                    state, dns_addresses=served | ({network_id: addresses} if addresses else {})
                )
        self.state = replace(self.state, links=links)
