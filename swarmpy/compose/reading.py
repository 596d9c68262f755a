"""Which parts of a project are still read as `docker stack deploy` reads them ("Docker's reading"), because a
deployed service depends on that.

Everything else is read as `docker compose` does. `features/stacks/plan/reading.py` decides which parts of a
stack may keep Docker's reading.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from swarmpy.model.labels.compose import Keeps, may_have_docker_reading

Json = Mapping[str, Any]
Evidence = Callable[[Json], bool]
"""Returns whether a deployed service's spec has the result of Docker's reading."""


@dataclass(frozen=True, slots=True)
class Reading:
    """How a stack's files are read. The defaults are those of a new stack."""

    env_files: bool = True
    """Whether a short `env_file` has Compose's syntax, instead of Docker's literal values."""
    variables: bool = True
    """Whether an empty variable overrides and stays empty, and `environment` wins over any `env_file`."""
    keeps: Keeps = "nothing"
    deployed: Mapping[str, Json] = field(default_factory=dict, repr=False)
    """The specs of the stack's services, by name."""
    inherited: frozenset[str] = frozenset()
    """The names of a preview's new services that have Docker's reading in production."""

    @property
    def is_complete(self) -> bool:
        """Whether the parts that all services share are read as Compose does. Those are the top-level
        definitions, and the variables `COMPOSE_*`.
        """
        return self.keeps == "nothing"

    def is_kept(self, service: str, evidence: Evidence | None = None) -> bool:
        """Return whether the named service keeps Docker's reading of a value that Compose
        reads differently.
        """
        if self.keeps != "deployed":
            return self.keeps == "everything"
        spec = self.deployed.get(service)
        if spec is None:
            return service in self.inherited
        return may_have_docker_reading(spec.get("Labels") or {}) and (evidence is None or evidence(spec))


def container_of(spec: Json) -> Json:
    """Return the `ContainerSpec` of a service's spec."""
    return (spec.get("TaskTemplate") or {}).get("ContainerSpec") or {}


def environment_of(spec: Json) -> dict[str, str]:
    """Return the variables of a service's spec."""
    return dict(entry.partition("=")[::2] for entry in container_of(spec).get("Env") or ())


def kept_warning(subject: str) -> str:
    """Return the warning, without its location, about a value that keeps Docker's reading."""
    return (
        f"{subject} is still read as by `docker stack deploy`, which differs from Compose; "
        "--read-as-compose ends that, and `stack deploy --plan` with it shows the effect"
    )
