"""The one table of allowed differences. Its rows are those of docs/reference/compose.md, in the same order.

Where it can, a row does by hand under Compose what swarmpy does by itself, so that all else is still compared and
swarmpy must keep the row's promise. Otherwise it recognizes the difference.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum

from tests.oracle import images
from tests.oracle.differences import Difference, Step
from tests.oracle.projects import Json, Project, port_of
from tests.oracle.sites import ComposeSite

MAX_ROWS = 15
_OF_THE_IMAGE = ("image", "variable FLAVOUR")
"""The aspects by which a new image shows. The second comes from a build argument."""


class Reason(StrEnum):
    CLUSTER = "A cluster cannot do it"
    DATA = "Compose loses or leaks data"
    DOWN = "Compose leaves a site down or on old code"


@dataclass(frozen=True)
class Row:
    case: str
    """The first column of the manual's table."""
    reason: Reason
    imitate: Callable[[Step, Sequence[Project], ComposeSite], None] | None = None
    """Called in each step, before its deployment."""
    allows: Callable[[Difference], bool] | None = None


def _start_stopped(step: Step, projects: Sequence[Project], site: ComposeSite) -> None:
    if step.deploys:
        return
    site.containers.refresh()
    for project in projects:
        for container in sorted(site.containers.of(project.name), key=lambda one: one.service):
            is_step = project.roles[container.service] == "step"
            if (
                container.state == "exited"
                and not is_step
                and "restart" not in project.services[container.service]
            ):
                container.request("POST", "start")


def _take_news(step: Step, projects: Sequence[Project], site: ComposeSite) -> None:
    if step is Step.VARIABLE:
        site.variables.append("REVISION=2")
    if step is Step.TAG:
        for kind in images.KINDS:
            site.pull(images.name(kind, "moving"))


def _waiting_for(project: Project, name: str) -> set[str]:
    """Return the services that await a step, also through other steps."""
    direct = {key for key, service in project.services.items() if name in service.get("depends_on", ())}
    return direct.union(*(_waiting_for(project, key) for key in direct if project.roles[key] == "step"))


def _is_step_not_due(found: Difference) -> bool:
    is_skipped = (found.aspect, found.compose, found.swarmpy) == ("times started", "1", None)
    if not is_skipped or found.step is Step.START or found.project.roles[found.service] != "step":
        return False
    settings = ("image", "command", "variable", "content /settings")
    if any(service == found.service and aspect.startswith(settings) for service, aspect in found.changed):
        return False
    waiting = _waiting_for(found.project, found.service)
    has_new_image = any((service, aspect) in found.changed for service in waiting for aspect in _OF_THE_IMAGE)
    sources = [
        one if isinstance(one, str) else one.get("source", "") for one in found.keys.get("volumes", ())
    ]
    kept = (source for source in sources if not source.startswith("./app.conf"))  # that one may be sent
    has_folder = any(source.startswith("./") for source in kept)
    return not (waiting and (has_new_image or has_folder))


def _has_declared_mode(found: Difference) -> bool:
    """Compose binds a `file` with the host's mode and owner, and gives any other to the service's `user`."""
    kind, _, path = found.aspect.partition(" ")
    if kind not in ("file", "content") or not path.startswith(("/run/secrets/", "/settings")):
        return False
    for reference in (*found.keys.get("secrets", ()), *found.keys.get("configs", ())):
        entry = reference if isinstance(reference, dict) else {"source": reference}
        if found.aspect.endswith("/" + entry.get("target", entry["source"]).lstrip("/")):
            mode, user, group = entry.get("mode", 0o444), entry.get("uid", 0), entry.get("gid", 0)
            if kind == "content":  # the declared mode shuts the service's user out
                return found.swarmpy is None and not mode & 0o004
            return found.swarmpy == f"regular file {mode:o} {user}:{group}"
    return False


def _follows_the_image(found: Difference) -> bool:
    return (found.aspect, found.compose, found.swarmpy) == ("content /state/from-image", "image-1", "image-2")


def _is_protection_that_compose_skips(found: Difference) -> bool:
    if found.aspect.startswith("times pre_stop"):
        return found.compose is None
    services = found.project.services
    readers = [name for name, one in services.items() if one.get("volumes_from", [""])[0].endswith(":ro")]
    if found.aspect.startswith("mount "):
        return (
            found.service in readers and (found.swarmpy or "").startswith("ro") and found.compose is not None
        )
    if found.swarmpy is not None:
        return False
    if "volumes_from" in found.keys and found.aspect.partition(" ")[2].startswith(
        ("/run/secrets/", "/settings")
    ):
        return True
    return "/scratch/" not in found.aspect and found.aspect.endswith(
        tuple(f"/written-by-{name}" for name in readers)
    )


def _owner(service: Json) -> str:
    """Return the service whose network namespace this one shares, or ""."""
    return service.get("network_mode", "").partition("service:")[2]


def _follow_owners(step: Step, projects: Sequence[Project], site: ComposeSite) -> None:
    if step.deploys:
        return
    site.containers.refresh()
    for project in projects:
        containers = {one.service: one for one in site.containers.of(project.name)}
        for name, container in containers.items():
            owner = _owner(project.services[name])
            if not owner or project.roles[name] == "step":
                continue
            if step is Step.CRASH and owner == project.victim:
                container.request("POST", "stop")
                container.request("POST", "start")  # it fails if the owner stays down
            elif step is Step.REBOOT and project.services[name].get("restart") != "no":
                container.request("POST", "start")


def _followed_before_its_update(found: Difference) -> bool:
    """A sharer whose update waits for a dependency joins the owner's new namespace meanwhile."""
    is_count = found.aspect.startswith(("times started", "times stopped", "times pre_stop"))
    owner = _owner(found.keys)
    is_replaced = any(service == owner for service, _ in found.changed)
    counts = [("1", "2")]
    if not found.aspect.startswith("times started"):
        counts.append((None, "1"))  # under Compose it was down, and so is not stopped
    is_once_more = is_count and (found.compose, found.swarmpy) in counts
    return is_once_more and bool(owner) and is_replaced and found.step.deploys


def _is_name_of_stopped_service(found: Difference) -> bool:
    if (found.compose, found.swarmpy) != ("does not resolve", "does not answer"):
        return False
    port = int(found.aspect.rpartition(":")[2])
    return any(port_of(found.project.seed, name) == port for name in found.stopped)


ROWS = (
    Row("No `restart`, or a container that cannot start again", Reason.DOWN, imitate=_start_stopped),
    Row("A health check", Reason.DOWN),
    Row("The name of a service that is down", Reason.DOWN, allows=_is_name_of_stopped_service),
    Row("A tag has moved, or a secret or config has changed", Reason.DOWN, imitate=_take_news),
    Row("A new image's files in a volume", Reason.DOWN, allows=_follows_the_image),
    Row("`network_mode: service:NAME`", Reason.DOWN, _follow_owners, _followed_before_its_update),
    Row("A step that has completed", Reason.DATA, allows=_is_step_not_due),
    Row("`pre_stop` and `volumes_from`", Reason.DATA, allows=_is_protection_that_compose_skips),
    Row("An unquoted `;`, `&`, `\\|`, `<` or `>` in a command", Reason.DATA),
    Row("`compose.override.yaml`", Reason.DATA),
    Row("`run` of a deployed service", Reason.DATA),
    Row("A database's port, `privileged`, devices and the Docker socket", Reason.DATA),
    Row("The owner and mode of a secret or config", Reason.CLUSTER, allows=_has_declared_mode),
    Row("A volume of several replicas", Reason.CLUSTER),
    Row("A key that is skipped or refused", Reason.CLUSTER),
)
"""Generated projects do not reach the rows without a function."""


def row_for(difference: Difference) -> Row | None:
    """Return the row that allows a difference."""
    return next((row for row in ROWS if row.allows and row.allows(difference)), None)
