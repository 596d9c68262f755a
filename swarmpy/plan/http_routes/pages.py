"""The pages that routes show in place of the proxy's own.

A page is a file that the service's containers get from a config or from the project. So it is part of the
release, returns with a rollback, and needs no permission of its own.
"""

from swarmpy.model import bundles, project_mounts
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.specs import ContainerSpec, ServiceSpec
from swarmpy.state.cluster_state import ClusterState

MAX_PAGE_BYTES = 64 << 10
"""A page must fit into one of HAProxy's buffers, which have this size by default."""
MAX_TOTAL_BYTES = 4 << 20
"""The limit for all services' pages. They are in the ingress network's table, which must fit one message."""


def pages_of(state: ClusterState, spec: ServiceSpec) -> dict[str, bytes]:
    """Return the usable pages by path. While an update is held back, the routes may be ahead of the files."""
    paths = sorted({path for route in spec.routes for path in route.pages})
    found = {path: _read(state, spec.task_template.container, path) for path in paths}
    return {path: data for path, data in found.items() if 0 < len(data) <= MAX_PAGE_BYTES}


def check(state: ClusterState, spec: ServiceSpec) -> None:
    """Raise ClusterError unless all pages of the service's routes can be served."""
    named = {path: route.address for route in spec.routes for path in route.pages}
    if not named:
        return
    total = 0
    for path, address in named.items():
        size = len(_read(state, spec.task_template.container, path))
        if not size:
            raise InvalidArgument(
                f"route {address} names the page {path}, but the service gets no such file: give it a "
                "config with that target, or mount the project's file read-only there. A file of the "
                "image, a secret, a template, and a file that is empty or not world-readable do not count"
            )
        if size > MAX_PAGE_BYTES:
            raise InvalidArgument(
                f"the page {path} of route {address} is larger than {MAX_PAGE_BYTES >> 10} KiB: shorten it, "
                "or load its images and styles from another site"
            )
        total += size
    for other in state.services.rows.values():
        if other.name != spec.name:
            versions = (other.view, other.requested.view)
            total += max(sum(map(len, pages_of(state, version).values())) for version in versions)
    if total > MAX_TOTAL_BYTES:
        raise FailedPrecondition(
            f"the pages of all routes would be larger than {MAX_TOTAL_BYTES >> 20} MiB, and every node keeps "
            "them: use smaller ones, or remove some from other services"
        )


def _read(state: ClusterState, container: ContainerSpec, path: str) -> bytes:
    """Return a file that is not private, or b"". One that is too large may be cut."""
    for reference in container.files:
        if reference.path == path:
            config = state.configs.get(reference.id)
            return config.data if config and not config.view.templated else b""
    mounted = project_mounts.from_labels(container.labels).bundles
    folder = max((one for one in mounted if f"{path}/".startswith(f"{one}/")), key=len, default="")
    references = project_mounts.parts_of(container, mounted[folder]) if folder else []
    references.sort(key=lambda part: (len(part.target.name), part.target.name))
    parts = [secret.data for part in references if (secret := state.secrets.get(part.id))]
    entry = bundles.read(parts, path[len(folder) + 1 :], MAX_PAGE_BYTES) if parts else None
    return entry.data if entry and entry.kind == "file" and entry.mode & 0o004 else b""
