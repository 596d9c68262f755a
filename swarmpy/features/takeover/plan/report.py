"""What a take-over adds to the report of a deployment. These steps have no command."""

from collections.abc import Iterator, Sequence

from swarmpy.features.stacks.plan.deploy import Step
from swarmpy.features.takeover.plan.differences import Pair, shared_mounts
from swarmpy.model import storage
from swarmpy.model.kinds import SERVICE
from swarmpy.model.objects import Takeover
from swarmpy.model.streams.takeovers import Found
from swarmpy.plan.lookup.routes import cluster_settings
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.cluster_state import ClusterState

SHORT_NAME_LENGTH = 12


def route_ports(state: ClusterState, stack: str) -> set[tuple[int, str]]:
    """Return the ports on which the stack's routes answer, each with its protocol."""
    if not any(service.requested.view.routes for service in owned(state, SERVICE, stack)):
        return set()
    settings = cluster_settings(state)
    return {(settings.http_port, "tcp"), (settings.https_port, "tcp")}


def steps(state: ClusterState, takeover: Takeover, found: Found, pairs: Sequence[Pair]) -> Iterator[Step]:
    """Yield a step for each container, volume and folder, and for each port that closes."""
    node = node_name(state, takeover.node_id)
    replaced = {pair.old.id for pair in pairs}
    for container in (one for one in takeover.project.containers if one.is_running):
        note = f"it stops on node {node}"
        if container.id in replaced:
            note += f", and service {takeover.id}_{container.service} takes its place"
        warnings = []
        if container.files:
            warnings.append(f"the stack does not get its files outside mounts: {', '.join(container.files)}")
        yield Step("container", container.name, "keep", "", notes=(note,), warnings=tuple(warnings))
    uses: dict[str, list[str]] = {}
    for pair in pairs:
        for mount in shared_mounts(pair):
            uses.setdefault(mount.source, []).append(f"{takeover.id}_{pair.old.service} at {mount.target}")
    bound = {one.folder: one.name for one in takeover.volumes if one.folder}
    for source, users in sorted(uses.items()):
        note = f"its data stays in place, for {', '.join(dict.fromkeys(users))}"
        if source in bound:
            note += f". Volume {bound[source]} is bound to it, so keep the folder"
        name = source[:SHORT_NAME_LENGTH] if storage.is_anonymous(source) else source
        yield Step("path" if source.startswith("/") else "volume", name, "keep", "", notes=(note,))
    published = (port for one in owned(state, SERVICE, takeover.id) for port in one.requested.ports)
    staying = route_ports(state, takeover.id) | {(one.published_port, one.protocol) for one in published}
    for container in takeover.project.containers:
        for number, protocol in sorted(set(found.details[container.id].ports) - staying):
            warning = f"it closes with container {container.name}"
            yield Step("port", f"{number}/{protocol}", "keep", "", warnings=(warning,))
