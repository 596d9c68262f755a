"""Warnings for a service that returns to a spec which its stack's history does not show to work."""

from collections.abc import Iterator

from swarmpy.model.objects import Release, ReleaseSpec, Service
from swarmpy.plan.releases import history
from swarmpy.plan.releases.specs import container_digest
from swarmpy.state.cluster_state import ClusterState


def release_warnings(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Warn of a container that has failed before, and of a rollback to one that has never succeeded."""
    stack = history.stack_of(new)
    if old is None or not stack or old.view.task_template.container == new.view.task_template.container:
        return
    past = history.versions_of(state, stack, new.name)
    digest = container_digest(new)
    image = new.view.task_template.container.image
    same = [item for item, spec in past if spec.container == digest]
    if any(item.state == "succeeded" for item in same):
        return
    if new.update is not None and new.update.state == "rollback_started" and same:
        good = history.last_successful(state, stack, past[-1][0].number)
        remedy = (
            f"'swarmpy stack rollback {stack} --to {good.number}' returns to the last release that did"
            if good
            else f"see 'swarmpy stack history {stack}'"
        )
        yield (
            f"service {new.name} returns to the spec of release {same[-1].number}, which never ran "
            f"successfully: {remedy}"
        )
    elif failure := _last_failure(new.name, past, digest, image):
        yield failure


def _last_failure(name: str, past: list[tuple[Release, ReleaseSpec]], digest: str, image: str) -> str:
    image_works = any(spec.image == image and item.state == "succeeded" for item, spec in past)
    for item, spec in reversed(past):
        if name in item.failed and (spec.container == digest or (spec.image == image and not image_works)):
            what = "image and settings" if spec.container == digest else "image"
            return (
                f"service {name} gets the {what} that failed in release {item.number}: see 'swarmpy stack "
                f"history {item.stack}', and deploy with --atomic to return if it fails again"
            )
    return ""
