"""Hides secret values in the text that viewers and receivers of notifications read.

The leader masks the messages of objects when it admits a change. Events, the audit log, the timeline and
notifications are derived from stored objects, so they need no masking of their own.
"""

import json
import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from itertools import takewhile
from operator import eq
from typing import Any

from msgspec.structs import replace

from swarmpy.model import status_text
from swarmpy.model.credentials import suggests_credential
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Follow, FollowSettings, GitRepository, Service, Task
from swarmpy.model.specs import ServiceSpec
from swarmpy.model.step_report import ACTION_LABELS
from swarmpy.plan.access.ownership import Owner, specs_of, stack_of
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MIN_SECRET_LENGTH = 4
LONG_PART = 32
"""The beginning or end of a secret is masked wherever it appears, if it has at least this many characters."""
MAX_SECRET_BYTES = 16 << 10
"""A larger secret object is no credential, and is not searched for."""
MESSAGES = {
    "task": ("status.err", "status.message"),
    "service": ("update.message", "traffic_check.reason"),
    "release": ("reason", "site_failure", "route_check.reason"),
    "checkpoint": ("reason", "failure"),
}
"""By kind, the fields that can quote a spec or a program's output.

A build's messages are not listed: they arrive masked, with its log.
"""
_KINDS = ("stack", "Stack", "service", "network", "volume", "secret", "config", "image")
_SWITCH = re.compile(r"true|false|none|null|enabled|disabled", re.IGNORECASE)
_SETTING = re.compile(
    r"[0-9]{1,5}|v?[0-9]{1,3}(\.[0-9]{1,3}){1,2}|0\.0\.0\.0|127\.0\.0\.1|localhost|https?|utf-?8|latest|auto"
    r"|default|prod|production|staging|development|preview|local|test|debug|info|warn|warning|error|json",
    re.IGNORECASE,
)
_WORD = re.compile(r"[a-z]{1,10}")
_PATH = re.compile(r"(?<![\w:/.])\.{0,2}(?:/[\w.-]+)+")
_ASSIGNMENT = re.compile(r"(?<![\w-])([\w-]+)=[\"']?([^\s\"']+)")


def is_harmless(name: str, value: str) -> bool:
    """Return whether a variable's value is plainly a setting, and no secret.

    If the name suggests a credential, only a switch such as `true` counts as harmless.
    """
    return bool(_SWITCH.fullmatch(value) or (_SETTING.fullmatch(value) and not suggests_credential(name)))


class Mask:
    """Replaces each line of the secrets with `***`, except where it is a part of a public name."""

    def __init__(self, secrets: Iterable[str], public: Iterable[str] = ()) -> None:
        lines = (line.strip() for secret in secrets for line in secret.splitlines())
        self.secrets = frozenset(
            form
            for line in lines
            if len(line) >= MIN_SECRET_LENGTH
            for form in (line, repr(line)[1:-1], json.dumps(line, ensure_ascii=False)[1:-1])
        )
        self._public = set(public)
        self._wording = set(status_text.PHRASES)
        self._settings = frozenset[str]()
        """The secrets that are stored only under names that suggest no credential."""

    @classmethod
    def of(
        cls, state: ClusterState, follow: Follow, repository: GitRepository, settings: FollowSettings
    ) -> Mask:
        """Return the mask for a build, with the names that are known before its commit is loaded."""
        entries = settings.entries(previews=bool(follow.parent))
        secrets = [value for _, name, value in entries if not name or not is_harmless(name, value)]
        mask = cls([*secrets, repository.token], [follow.parent, follow.branch, *settings.files])
        credentials = {value for _, name, value in entries if not name or suggests_credential(name)}
        mask._settings = mask.secrets - Mask([*credentials, repository.token]).secrets
        mask.reveal(word for path, name, _ in entries for word in (path, name))
        mask.reveal_stack(state, follow.id)
        return mask

    def reveal(self, names: Iterable[str]) -> None:
        """Add public names, which are never masked.

        Readers know these names, so masking a part of one would tell them the secret. A setting whose value
        is the name of a service in the Compose file stops being a secret altogether.
        """
        self._public.update(names)
        self.secrets -= {word for word in self._settings if f"services.{word}" in self._public}

    def reveal_spec(self, spec: ServiceSpec) -> None:
        """Add the names and paths of a service."""
        container = spec.task_template.container
        self.reveal((spec.name, container.image.partition("@")[0]))
        self.reveal(path for mount in container.mounts for path in (mount.source, mount.target))
        self.reveal(text for file in container.files for text in (file.name, file.path))
        self.reveal(text for route in spec.routes for text in (route.host, route.address))

    def reveal_stack(self, state: ClusterState, stack: str) -> None:
        """Add the names of a stack, of what it runs, and of the nodes."""
        self.reveal(("swarmpy", stack, *(f"node {node.hostname}" for node in state.nodes)))
        for service in Owner(state, stack).own_services:
            for spec in specs_of(service):
                self.reveal_spec(spec)
        for kind in _KINDS:  # these phrases are put together from single words
            self.keep_wording([f"{kind} {stack}", *(f"{verb} {kind}" for verb in ACTION_LABELS.values())])

    def keep_wording(self, phrases: Iterable[str]) -> None:
        """Add fixed parts of swarmpy's messages, which `apply_to_message` leaves as they are."""
        self._wording.update(phrase for phrase in phrases if " " in phrase)

    def apply(self, text: str) -> str:
        """Return another program's output without secrets. Those that overlap become one `***`."""
        return self._masked(text, ())

    def apply_to_message(self, text: str) -> str:
        """Return one of swarmpy's messages without the secrets that it quotes."""
        return self._masked(text, self._wording)

    def _masked(self, text: str, wording: Collection[str]) -> str:
        parts = []
        position = 0
        spans = (span for secret in self.secrets for span in self._spans(text, secret, wording))
        for start, end in sorted(spans):
            if start >= position:
                parts += [text[position:start], "***"]
            position = max(position, end)
        return "".join(parts) + text[position:]

    def _spans(self, text: str, secret: str, wording: Collection[str]) -> Iterator[tuple[int, int]]:
        if secret[:MIN_SECRET_LENGTH] not in text and secret[-MIN_SECRET_LENGTH:] not in text:
            return
        # Skip phrases with no letters besides the secret: they would also match where a message quotes the
        # secret.
        phrases = (one for one in wording if any(map(str.isalpha, one.replace(secret, ""))))
        readable = (name for name in (*self._public, *phrases) if secret in name)
        for name in sorted(readable, key=lambda name: (-len(name), name)):
            text = text.replace(name, "\n" * len(name))  # no line of a secret matches this
        if _WORD.fullmatch(secret):  # such as `postgres` in an image's /var/lib/postgresql
            text = _PATH.sub(lambda path: "\n" * len(path[0]), text)
        for match in re.finditer(re.escape(secret), text):
            yield match.span()
        yield from _beginnings(text, secret)
        for start, end in _beginnings(text[::-1], secret[::-1]):
            yield len(text) - end, len(text) - start


def _beginnings(text: str, secret: str) -> Iterator[tuple[int, int]]:
    """Yield where a shortened message has only the beginning of a secret."""
    end = 0
    while (start := text.find(secret[:MIN_SECRET_LENGTH], end)) >= 0:
        matches = map(eq, secret, text[start : start + len(secret)], strict=False)
        end = start + sum(takewhile(bool, matches))
        if end - start >= LONG_PART or text.startswith(("...", "…"), end):
            yield start, end


def stored_secrets(state: ClusterState, stack: str) -> frozenset[str]:
    """Return the stored values that the messages and specs of a followed stack or its clone must not show.

    Under a harmless name, a word such as `file` or `memory` is left out: the Engine's errors use those too.
    """
    clone = state.clones.get(stack)
    return _followed_secrets(state, stack) | _followed_secrets(state, clone.source if clone else "")


def _followed_secrets(state: ClusterState, stack: str) -> frozenset[str]:
    follow = state.follows.get(stack)
    origin = follow and state.follows.get(follow.parent or stack)
    if not follow or not origin or not origin.settings:
        return frozenset()
    return frozenset(
        value
        for _, name, value in origin.settings.entries(previews=bool(follow.parent))
        if not name or not is_harmless(name, value)
        if not name or suggests_credential(name) or not _WORD.fullmatch(value)
    )


def _task_secrets(state: ClusterState, task: Task) -> Iterator[str]:
    """Yield the credentials that a task runs with.

    The stack's stored values may lack them, because they have changed since or were never stored.
    """
    container = task.view.container
    check = container.healthcheck.test if container.healthcheck else ()
    pairs = [entry.partition("=")[::2] for entry in container.env]
    pairs += _ASSIGNMENT.findall(" ".join((*container.command, *container.args, *check)))
    for name, value in pairs:
        if suggests_credential(name) and not is_harmless(name, value) and not _PATH.fullmatch(value):
            yield value
    for file in container.secrets:
        if (secret := state.secrets.get(file.id)) and len(secret.data) <= MAX_SECRET_BYTES:
            with suppress(UnicodeDecodeError):  # such as a bundle of the project's source code
                yield secret.data.decode()


def mask_for(state: ClusterState, stack: str, task: Task | None = None) -> Mask:
    """Return the mask for what is said about a stack, or by one of its tasks."""
    mask = Mask([*stored_secrets(state, stack), *(_task_secrets(state, task) if task else ())])
    if mask.secrets:
        mask.reveal_stack(state, stack)
    if task:
        mask.reveal_spec(ServiceSpec(name=task.service_name, task_template=task.view))
    return mask


def stack_of_any(state: ClusterState, item: Any) -> str:
    """Return the stack whose secrets an object could show, or ""."""
    if isinstance(item, Task):
        service = state.services.get(item.source_id)
        return stack_of(service) if service else item.view.container.labels.get(NAMESPACE_LABEL, "")
    return stack_of(item) if isinstance(item, Service) else getattr(item, "stack", "")


def masked(state: ClusterState, change: Change) -> Change:
    """Return the change without secrets in the messages that it adds to `state`."""
    if not isinstance(change, Put):
        return change
    item = change.item
    old = state.object(*change.key)
    for field in MESSAGES.get(change.key[0], ()):
        path = field.split(".")
        text = _read(item, path)
        if " " in text and text != _read(old, path):  # a task's message is mostly the name of its state
            mask = mask_for(state, stack_of_any(state, item), item if isinstance(item, Task) else None)
            item = _written(item, path, mask.apply_to_message(text))
    return change if item is change.item else Put(item, change.cause)


def _read(item: Any, path: list[str]) -> str:
    for name in path:
        item = item and getattr(item, name)
    return item or ""


def _written(item: Any, path: list[str], text: str) -> Any:
    name, *rest = path
    return replace(item, **{name: _written(getattr(item, name), rest, text) if rest else text})
