"""The API's checks and descriptions of floating addresses."""

from msgspec.structs import asdict, replace

from swarmpy.api.context import ApiContext
from swarmpy.api.render import Json
from swarmpy.features.addresses.api.method import NewAddress
from swarmpy.features.addresses.plan import floating_admission
from swarmpy.features.addresses.plan.admission import matching_nodes
from swarmpy.features.addresses.plan.floating_status import status_of
from swarmpy.features.addresses.plan.members import members_of, valid_source
from swarmpy.model.network.floating import SURVEY, Floating, Survey, SurveyRequest
from swarmpy.model.objects import Address, Node
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import ask_each


class FloatingAddresses:
    """Implements `Method`."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def parse(self, new: NewAddress) -> Address:
        """Return the requested address."""
        name = floating_admission.parse_address(new.address)
        return Address(id=self._context.new_id(), name=name, constraints=new.constraints, floating=Floating())

    async def prepare(self, state: ClusterState, address: Address) -> tuple[Address, list[str]]:
        """Have each eligible node check that the address is on its network, and that nothing answers."""
        floating_admission.check_cluster(state, address)
        open_stream = self._context.control().open_stream
        surveys: dict[str, Survey] = {}

        async def ask(node: Node) -> str:
            if not is_reachable(node):
                return f"node {node.hostname} is down"
            survey = await call_node(open_stream, node, SURVEY, SurveyRequest(address.name))
            surveys[node.id] = replace(survey, source=valid_source(address, survey.source))
            return ""

        failures = await ask_each(matching_nodes(state, address), ask)
        floating, warnings = floating_admission.admit(state, address, surveys, failures)
        return replace(address, floating=floating), warnings

    def describe(self, state: ClusterState, address: Address) -> Json:
        """Return the status, and what each node last reported."""
        assert address.floating is not None
        status = status_of(state, address)
        members = [
            {"node_id": node.id, "node": node.hostname, "down": not is_reachable(node), **asdict(member)}
            for node, member in members_of(state, address)
        ]
        return {
            "status": status.code,
            "nodes": status.nodes,
            "error": ": ".join(filter(None, (status.cause, status.fix))),
            "router_id": address.floating.router_id,
            "members": members,
        }
