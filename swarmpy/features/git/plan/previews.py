"""Previews: the branches that get one, their names, and their share of certificates."""

import hashlib
import re
from fnmatch import fnmatchcase

from swarmpy.features.git.plan.status import previews_of
from swarmpy.features.stacks.plan.copies import references
from swarmpy.model.objects import Follow, FollowSettings
from swarmpy.plan.access.ownership import known_stacks, specs_of
from swarmpy.plan.problem_types import DAY
from swarmpy.state.cluster_state import ClusterState

LIFETIME = 7 * DAY
"""How long a preview outlasts its newest commit."""
WEEKLY_CERTIFICATES = 20
"""Let's Encrypt issues 50 a week for a registered domain, and production needs some of them."""
MAX_BRANCHES = 500
MAX_BRANCH_LENGTH = 200


def matching(settings: FollowSettings, heads: dict[str, str]) -> dict[str, str]:
    """Return the commits of the branches that should have a preview."""
    return {
        branch: commit
        for branch, commit in sorted(heads.items())
        if settings.previews
        and branch != settings.branch
        and len(branch) <= MAX_BRANCH_LENGTH
        and fnmatchcase(branch, settings.previews)
    }


def relevant(state: ClusterState, follow: Follow, heads: dict[str, str]) -> dict[str, str]:
    """Return the heads that a poll records. A branch with a preview is never left out for lack of room."""
    assert follow.settings is not None
    own = {follow.branch, *(item.branch for item in previews_of(state, follow.id))}
    own.update(list(matching(follow.settings, heads))[:MAX_BRANCHES])
    return {branch: heads[branch] for branch in sorted(own & heads.keys())}


def _slug(text: str, length: int) -> str:
    return re.sub(r"[^a-z0-9]+", "-", text.lower()).strip("-")[:length].strip("-")


def _suffix(stack: str, branch: str) -> str:
    return hashlib.sha256(f"{stack} {branch}".encode()).hexdigest()[:8]


def stack_name(stack: str, branch: str) -> str:
    """Return the name of a branch's preview. The hash keeps it from meaning any other stack or image."""
    return "-".join(filter(None, (_slug(stack, 14), _slug(branch, 14), _suffix(stack, branch))))


def host_name(state: ClusterState, stack: str, branch: str, domain: str) -> str:
    """Return BRANCH.DOMAIN, with a hash if the branch's name has no usable form or that is taken."""
    taken = {route.host for item in state.services for spec in specs_of(item) for route in spec.routes}
    taken.update(item.host for item in state.follows)
    label = _slug(branch, 54)
    if not label or f"{label}.{domain}" in taken:
        label = f"{label}-{_suffix(stack, branch)}".lstrip("-")
    return f"{label}.{domain}"


def is_taken(state: ClusterState, name: str) -> bool:
    """Return whether a preview with this name would adopt anything that exists, or anyone's grants."""
    return references.is_taken(state, name) or name in map(str.lower, known_stacks(state))


def with_certificates(now: int, state: ClusterState, hosts: list[str]) -> set[str]:
    """Return the hosts that have a certificate from an ACME server, and as many more as fit in this week."""
    ordered = [item for item in state.certificates if item.issuer.startswith("https:")]
    present = {item.host for item in ordered}.intersection(hosts)
    domains = {item.settings.preview_domain for item in state.follows if item.settings}
    recent = (item for item in ordered if now - max(item.created_at, item.received_at) < 7 * DAY)
    room = max(0, WEEKLY_CERTIFICATES - sum(item.host.partition(".")[2] in domains for item in recent))
    return present.union([host for host in hosts if host not in present][:room])
