"""Collects all that keeps a stack from being deployed.

One attempt then reports every obstacle, with a single `grant add` command for the missing grants.
"""

from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import contextmanager

from swarmpy.features.stacks.plan.deploy import StackError
from swarmpy.model import compose_terms, stand_ins
from swarmpy.model.errors import ClusterError, InvalidArgument, PermissionDenied
from swarmpy.plan.access import specs
from swarmpy.plan.access.fields import Need

MAX_LINE_LENGTH = 700
_SYNONYMS = {"networks": "network_mode", "x-routes": "deploy.labels", "deploy.replicas": "scale"}
"""The other key by which a file can set the same field."""


class Obstacles:
    """Errors and missing grants. `locations` maps `KIND/NAME` and `service/NAME/KEY` to `FILE:LINE`."""

    def __init__(self, stack: str, locations: Mapping[str, str]) -> None:
        self._stack = stack
        self.locations = locations
        self._errors: list[StackError] = []
        self._needs: dict[tuple[str, str, Need], None] = {}
        """An ordered set of the needs, each as (kind of object, name of object, need)."""
        self.has_stand_ins = False
        """Whether the specs have placeholders for missing variables.

        Obstacles that depend on a placeholder are not reported.
        """
        self.local_networks: Mapping[str, set[str]] = {}
        """By the name of a new network, the IDs of the nodes whose Engines already have a network of that
        name.
        """
        self.label_routed: Container[str] = ()
        """The services whose routes come from labels for other proxies."""
        self.question: tuple[str, ...] = ()
        """The lines of a choice that the owner must make. The other obstacles assume its first answer."""
        self.hint = ""
        """A line to add to a list of obstacles, about one change that avoids several of them."""

    def add_error(self, kind: str, name: str, error: ClusterError) -> None:
        """Record an error that no grant would resolve."""
        if f"{kind}/{name}" in self.locations:
            error = type(error)(compose_terms.reworded(error.message))
        if self._is_known(f"{name} {error.message}"):
            self._errors.append(StackError(kind, name, error))

    def add_needs(self, kind: str, name: str, needs: Iterable[Need]) -> None:
        """Note the grants that an object lacks."""
        for need in needs:
            if self._is_known(need.grant.value):
                self._needs[kind, name, need._replace(field=self._setting(kind, name, need))] = None

    def lacks_grant(self, service: str, kinds: Container[str]) -> bool:
        """Return whether the service needs a grant of one of these kinds."""
        return any(key[:2] == ("service", service) and key[2].grant.kind in kinds for key in self._needs)

    @property
    def grants(self) -> list[str]:
        """The missing grants."""
        return [str(need.grant) for _, _, need in self._needs]

    def _setting(self, kind: str, name: str, need: Need) -> str:
        """Return the key and line of a need if its object comes from a Compose file, or else its field."""
        own = self.locations.get(f"{kind}/{name}")
        key = compose_terms.key_of(kind, need.field)
        if own is None or key == need.field:
            return need.field
        keys = [key, _SYNONYMS.get(key, key)]
        if key == "x-routes" and name in self.label_routed:
            keys = ["labels", "deploy.labels", "environment", "env_file"]
        for written in keys:
            top = written.partition("[")[0].partition(".")[0]
            if where := self.locations.get(f"{kind}/{name}/{top}"):
                file, _, line = where.rpartition(":")
                return (
                    f"`{written}` (line {line})" if own.startswith(f"{file}:") else f"`{written}` ({where})"
                )
        return "`--route`" if key == "x-routes" else f"`{key}`"

    def _is_known(self, text: str) -> bool:
        return not (self.has_stand_ins and stand_ins.occurs_in(text))

    @contextmanager
    def about(self, kind: str, name: str) -> Iterator[None]:
        """Record a ClusterError from the block as an obstacle of this object, and go on after the block."""
        try:
            yield
        except ClusterError as error:
            self.add_error(kind, name, error)

    def check(self) -> None:
        """Raise StackError if anything was noted. Several obstacles get a line each."""
        needs = specs.distinct(need for _, _, need in self._needs)
        listed = list(self._listed(needs))
        if self.question and not (listed or self._errors):
            raise StackError("stack", self._stack, InvalidArgument("\n".join(self.question)))
        if self.question or len(listed) + len(self._errors) > 1:
            is_denied = needs or any(isinstance(one.error, PermissionDenied) for one in self._errors)
            kind = PermissionDenied if is_denied else InvalidArgument
            raise StackError("stack", self._stack, kind(self._listing(listed, needs)))
        if needs:
            sentences = filter(None, (specs.describe(needs[0]), self.remedy(needs)))
            raise StackError(*listed[0][:2], PermissionDenied(". ".join(sentences)))
        if self._errors:
            raise self._errors[0]

    def remedy(self, needs: list[Need]) -> str:
        """Return the sentence with the command that gives the grants, or "" if none is advisable."""
        return specs.grant_command(self._stack, needs)

    def _listed(self, needs: list[Need]) -> Iterator[tuple[str, str, Need]]:
        """Yield one object for each needed grant, or every object if a grant would not help and each must
        change.
        """
        for need in needs:
            users = [one for one in self._needs if one[2].grant == need.grant]
            yield from users if need.objection else users[:1]

    def _listing(self, listed: list[tuple[str, str, Need]], needs: list[Need]) -> str:
        errors = [self._line(one.kind, one.name, one.error.message) for one in self._errors]
        grants = [self._line(kind, name, specs.describe(need)) for kind, name, need in listed]
        question = []
        if self.question:
            question = [f"- {self.question[0]}", *self.question[1:], "  The rest assumes the first of these."]
        lines = [
            f"{len(errors) + len(grants) + len(question[:1])} things are missing or refused",
            *question,
            *specs.limited(errors),
            *specs.limited(grants),
            self.hint,
            self.remedy(needs),
        ]
        return "\n".join(line.replace("\n", "\\n") for line in lines if line)

    def _line(self, kind: str, name: str, text: str) -> str:
        subject = "" if kind == "stack" else f"{kind} {name}"
        parts = (self.locations.get(f"{kind}/{name}"), subject, text)
        return f"- {': '.join(filter(None, parts))}"[:MAX_LINE_LENGTH]
