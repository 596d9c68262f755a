"""Finds services that a person took back to an earlier image, as `service rollback` and `service restore` do.

That counts as a rollback, or else a change of variables would deploy the rejected image again.
"""

from swarmpy.model.objects import Release, ReleaseSpec
from swarmpy.model.specs import service_view
from swarmpy.plan.releases import history, specs
from swarmpy.state.cluster_state import ClusterState


def find(state: ClusterState, stack: str) -> Release | None:
    """Return the stack's latest release, if a service in it has an image from before the deployed commit."""
    lineage = list(history.lineage(state, stack))
    if not any(release.source == "api" for release in lineage):
        return None
    latest = lineage[0]
    origin = lineage[-1]
    deployed = history.specs_of(state, origin)
    for name, spec in history.specs_of(state, latest).items():
        if spec.id in origin.specs or name not in deployed or _image(spec) == _image(deployed[name]):
            continue
        for release, earlier in history.versions_of(state, stack, name):
            if release.number < origin.number and _image(earlier) == _image(spec):
                return latest
    return None


def commit_of(state: ClusterState, release: Release) -> str:
    """Return the newest commit that gave the whole stack the specs of this release, or "" if none did."""
    for earlier in reversed(history.releases_of(state, release.stack)):
        if earlier.specs == release.specs and history.is_pushed(state, earlier):
            return earlier.commit
    return ""


def _image(spec: ReleaseSpec) -> str:
    return service_view(specs.text_of(spec)).task_template.container.image
