"""The services that keep their image's digest through a commit, although its tag may have moved."""

from __future__ import annotations

from collections.abc import Mapping

from swarmpy.features.git.plan.deployment import Json, image_of
from swarmpy.model.images import canonical_name, pinned_id, pushed_id
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.objects import Service
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.volumes.affinity import has_one_replica


def reasons(owner: Owner, specs: list[Json], policies: Mapping[str, str], *, watched: bool) -> dict[str, str]:
    """Return by service why it keeps its digest. `policies` has `pull_policy`, and `watched` is `--images`.

    A rebuilt tag restarts a database, and may change the collations that its indexes depend on. The image of
    a routed service is the application's, whose parts must not run different versions.
    """
    routed = {canonical_name(image_of(spec)) for spec in specs if ROUTES_LABEL in spec.get("Labels", {})}
    deployed = {service.name: service.requested for service in owner.own_services}
    found = {}
    for spec in specs:
        service = deployed.get(spec["Name"])
        if service is None or not _runs_same_tag(service, image_of(spec)):
            continue
        policy = policies.get(service.name, "")
        if policy in ("missing", "if_not_present"):
            found[service.name] = f"its pull_policy is {policy}"
        elif policy == "always" or watched or canonical_name(image_of(spec)) in routed:
            continue
        elif _is_only_writer(service, list(deployed.values())):
            found[service.name] = "it is the only writer of a volume"
    return found


def _runs_same_tag(service: Service, reference: str) -> bool:
    """As in Compose, `latest` is always looked up again."""
    container = service.view.task_template.container
    name = canonical_name(reference)
    if "@" in reference or name.endswith(":latest") or pushed_id(container):
        return False
    return bool(pinned_id(container.image)) and canonical_name(container.image) == name


def _is_only_writer(service: Service, services: list[Service]) -> bool:
    """Jobs do not count, on either side: a backup or a `chown` does not make a database's volume shared."""
    if service.view.is_job:
        return False
    own = _written(service)
    for other in services:
        if other.id != service.id and not other.view.is_job:
            own -= _written(other)
    if has_one_replica(service) or service.view.mode.api_name == "global":
        return bool(own)
    return any("{{" in source for source in own)


def _written(service: Service) -> set[str]:
    """Return the volumes and host paths that a service can write to. Those without a name are its own."""
    return {
        mount.source or f"{service.name}:{mount.target}"
        for mount in service.view.task_template.container.mounts
        if mount.type in ("", "volume", "bind") and not mount.read_only and not mount.source.endswith(".sock")
    }
