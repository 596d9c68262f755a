"""Hides the values of stored variables in text that viewers and receivers of notifications read."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from swarmpy.features.git.plan import variables
from swarmpy.model.kinds import SERVICE
from swarmpy.model.objects import Follow, FollowSettings, GitRepository
from swarmpy.plan.lookup.stacks import owned
from swarmpy.state.cluster_state import ClusterState

MIN_SECRET_LENGTH = 4
_SWITCH = re.compile(r"true|false|none|null|enabled|disabled", re.IGNORECASE)
_SETTING = re.compile(
    r"[0-9]{1,5}|v?[0-9]{1,3}(\.[0-9]{1,3}){1,2}|0\.0\.0\.0|127\.0\.0\.1|localhost|https?|utf-?8|latest|auto"
    r"|default|prod|production|staging|development|preview|local|test|debug|info|warn|warning|error|json",
    re.IGNORECASE,
)
_CREDENTIAL = re.compile(
    r"PASS|PWD|SECRET|TOKEN|KEY|SALT|CREDENTIAL|(^|_)(PIN|PW|CODE|OTP)($|_)", re.IGNORECASE
)


def is_harmless(name: str, value: str) -> bool:
    """Return whether a value is plainly a setting. Under a credential's name, only a switch is."""
    return bool(_SWITCH.fullmatch(value) or (_SETTING.fullmatch(value) and not _CREDENTIAL.search(name)))


class Mask:
    """Replaces each line of the secrets with `***`, except where it is a part of a public name."""

    def __init__(self, secrets: Iterable[str], public: Iterable[str] = ()) -> None:
        lines = (line for secret in secrets for line in secret.splitlines())
        self._secrets = {line for line in lines if len(line) >= MIN_SECRET_LENGTH}
        self._public = set(public)

    @classmethod
    def of(
        cls, state: ClusterState, follow: Follow, repository: GitRepository, settings: FollowSettings
    ) -> Mask:
        """Return the mask for a stack, with the names that are known before its commit is loaded."""
        entries = variables.entries(settings, previews=bool(follow.parent))
        secrets = [value for _, name, value in entries if not is_harmless(name, value)]
        mask = cls(
            [*secrets, repository.token],
            ["swarmpy", follow.id, follow.parent, follow.branch, *settings.files],
        )
        mask.reveal(word for path, name, _ in entries for word in (path, name))
        mask.reveal(service.name for service in owned(state, SERVICE, follow.id))
        mask.reveal(f"node {node.hostname}" for node in state.nodes)
        return mask

    def reveal(self, names: Iterable[str]) -> None:
        """Add public names. Masking a part of one would only tell its readers the value."""
        self._public.update(names)

    def apply(self, text: str) -> str:
        """Return the text without secrets. Those that overlap become one `***`."""
        parts = []
        position = 0
        for start, end in sorted(span for secret in self._secrets for span in self._spans(text, secret)):
            if start >= position:
                parts += [text[position:start], "***"]
            position = max(position, end)
        return "".join(parts) + text[position:]

    def _spans(self, text: str, secret: str) -> Iterator[tuple[int, int]]:
        if secret not in text:
            return
        for name in sorted(
            (name for name in self._public if secret in name), key=lambda name: (-len(name), name)
        ):
            text = text.replace(name, "\n" * len(name))  # no line of a secret matches this
        for match in re.finditer(re.escape(secret), text):
            yield match.span()
