"""Adds routed services to the in-memory cluster behind the dashboard."""

from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.plan.admission.network import initial_ingress
from swarmpy.state.changes import Put
from tests.api.conftest import Rig


async def add_routes(rig: Rig, name: str, routes: str, *, stack: str = "", replicas: int = 2) -> None:
    state = rig.control.current
    ingress = [] if state.ingress_network() else [initial_ingress(state.cluster, 0)]
    rig.control.evolve(list(map(Put, ingress)))
    labels = {"io.swarmpy.routes": routes} | ({NAMESPACE_LABEL: stack} if stack else {})
    await rig.create(Name=name, Labels=labels, Mode={"Replicated": {"Replicas": replicas}})
