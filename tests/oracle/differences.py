"""The steps of a project's life, and what can differ between the tools after one."""

from dataclasses import dataclass
from enum import StrEnum

from tests.oracle.projects import Json, Project

View = dict[tuple[str, str], str]
"""What can be observed of a project, by service and aspect. The service is "" for the project as a whole."""


class Step(StrEnum):
    START = "start"
    CRASH = "a crash"
    REBOOT = "a reboot"
    AGAIN = "the same file again"
    VARIABLE = "a changed variable"
    TAG = "a moved tag"
    BUILD = "a new build"

    @property
    def deploys(self) -> bool:
        return self not in (Step.CRASH, Step.REBOOT)


@dataclass(frozen=True)
class Difference:
    project: Project
    step: Step
    service: str
    aspect: str
    compose: str | None
    swarmpy: str | None
    changed: frozenset[tuple[str, str]]
    """The services and aspects that the step has changed under Compose."""
    stopped: frozenset[str]
    """The services that do not run under Compose."""

    @classmethod
    def between(
        cls, project: Project, step: Step, before: View, theirs: View, ours: View
    ) -> list[Difference]:
        """Compare Compose's view, which was `before` a step ago, with swarmpy's.

        Of a service that runs under only one of them, that is all there is to say. A project that Compose does not
        deploy is a fault of the generator, and always counts.
        """
        changed = frozenset(key for key in before.keys() & theirs.keys() if before[key] != theirs[key])
        stopped = frozenset(name for name in project.roles if theirs[name, "running"] == "0")
        keys = {key for key in theirs.keys() | ours.keys() if theirs.get(key) != ours.get(key)}
        absent = {name for name in project.roles if ((name, "image") in theirs) != ((name, "image") in ours)}
        keys = {
            key for key in keys if key[0] not in absent or key[1].startswith(("running", "times", "image"))
        }
        if theirs.get(("", "deployment")) == "failed":
            keys.add(("", "deployment"))
        return [
            cls(project, step, *key, theirs.get(key), ours.get(key), changed, stopped) for key in sorted(keys)
        ]

    @property
    def keys(self) -> Json:
        """The service's keys."""
        return self.project.services.get(self.service, {})

    def __str__(self) -> str:
        subject = f"{self.service}: {self.aspect}".removeprefix(": ")
        return f"After {self.step}, {subject}: Compose has {self.compose!r}, swarmpy has {self.swarmpy!r}"
