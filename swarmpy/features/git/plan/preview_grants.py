"""A preview's grants: its own hosts, and those that an admin gives all previews of a stack."""

import shlex
from collections.abc import Iterable, Mapping

from swarmpy.features.git.plan import preview_hosts
from swarmpy.features.stacks.plan.obstacles import Obstacles
from swarmpy.model import grants
from swarmpy.model.commands import UpdateGrants
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.objects import Follow, StackGrants
from swarmpy.plan.access.fields import Need
from swarmpy.plan.lookup.grants import granted_to
from swarmpy.state.cluster_state import ClusterState

COMMON_KINDS = ("capability", "image", "log-driver", "managers", "replicas", "sysctl", "ulimit")
"""The kinds that several stacks can hold without sharing data, a host or a network."""
MAX_COMMON = 50


def parse_common(texts: Iterable[str]) -> set[str]:
    """Return the normal forms of the grants for all previews. Raises InvalidArgument."""
    try:
        found = [grants.parse(text) for text in texts]
    except ValueError as error:
        raise InvalidArgument(str(error)) from None
    if len(found) > MAX_COMMON:
        raise InvalidArgument(f"previews can have at most {MAX_COMMON} grants: use wildcards")
    for grant in found:
        if grant.kind not in COMMON_KINDS:
            raise InvalidArgument(
                f"with {grant}, previews could share data, a host or a network with other stacks: "
                f"--preview-grant takes only {', '.join(COMMON_KINDS)}"
            )
    return set(map(str, found))


def with_common(state: ClusterState, preview: Follow, old: Iterable[str], new: Iterable[str]) -> StackGrants:
    """Return a preview's grants, after those for all previews have changed from `old` to `new`."""
    present = state.grants.get(preview.id) or StackGrants(id=preview.id, grants=(f"host={preview.host}",))
    wanted = (set(present.grants) - parse_common(old)) | parse_common(new)
    return StackGrants(id=preview.id, grants=tuple(sorted(wanted)))


def for_hosts(state: ClusterState, preview: Follow, hosts: set[str]) -> UpdateGrants | None:
    """Return the command that leaves a preview with grants for these of its own hosts, if it needs one."""
    granted = {grant.value for grant in granted_to(state, preview.id) if grant.kind == "host"}
    changed = sorted(host for host in granted ^ hosts if host != preview.host)
    changed = [host for host in changed if preview_hosts.is_own(preview.host, host)]
    if not changed:
        return None
    return UpdateGrants(
        stack=preview.id,
        add=tuple(f"host={host}" for host in changed if host in hosts),
        remove=tuple(f"host={host}" for host in changed if host not in hosts),
    )


class PreviewObstacles(Obstacles):
    """Advises grants for all previews, and never one by which a branch would reach production's data."""

    def __init__(self, preview: Follow, common: Iterable[str], locations: Mapping[str, str]) -> None:
        super().__init__(preview.id, locations)
        self._parent = preview.parent
        self._common = set(common)

    def add_needs(self, kind: str, name: str, needs: Iterable[Need]) -> None:
        """Note the grants that an object lacks, with an objection to each that shares something."""
        super().add_needs(kind, name, map(_with_objection, needs))

    def remedy(self, needs: list[Need]) -> str:
        """Return the command, which repeats the present grants because the flag replaces them."""
        advised = {str(need.grant)[: grants.MAX_LENGTH] for need in needs[:MAX_COMMON] if not need.objection}
        if not advised:
            return ""
        flags = [word for grant in sorted(advised | self._common) for word in ("--preview-grant", grant)]
        command = shlex.join(["swarmpy", "stack", "follow", *flags, self._parent])
        return f"An admin can give all previews the grants that share nothing with: {command}"


def _with_objection(need: Need) -> Need:
    if need.grant.kind in COMMON_KINDS:
        return need
    return need._replace(objection="a preview would share with other stacks: remove that from the branch")
