"""Hides the values of stored variables in text that viewers and receivers of notifications read."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator

from swarmpy.features.git.plan import variables
from swarmpy.model.kinds import SERVICE
from swarmpy.model.objects import Follow, FollowSettings, GitRepository
from swarmpy.model.step_report import ACTION_LABELS
from swarmpy.plan.lookup.stacks import owned
from swarmpy.state.cluster_state import ClusterState

MIN_SECRET_LENGTH = 4
_KINDS = ("stack", "Stack", "service", "network", "volume", "secret", "config", "image")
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
        self.secrets = frozenset(line for line in lines if len(line) >= MIN_SECRET_LENGTH)
        self._public = set(public)
        self._wording: set[str] = set()

    @classmethod
    def of(
        cls, state: ClusterState, follow: Follow, repository: GitRepository, settings: FollowSettings
    ) -> Mask:
        """Return the mask for a stack, with the names that are known before its commit is loaded."""
        entries = variables.entries(settings, previews=bool(follow.parent))
        secrets = [value for _, name, value in entries if not name or not is_harmless(name, value)]
        mask = cls(
            [*secrets, repository.token],
            ["swarmpy", follow.id, follow.parent, follow.branch, *settings.files],
        )
        mask.reveal(word for path, name, _ in entries for word in (path, name))
        mask.reveal(service.name for service in owned(state, SERVICE, follow.id))
        mask.reveal(f"node {node.hostname}" for node in state.nodes)
        for kind in _KINDS:  # these phrases are put together from single words
            mask.keep_wording([f"{kind} {follow.id}", *(f"{verb} {kind}" for verb in ACTION_LABELS.values())])
        return mask

    def reveal(self, names: Iterable[str]) -> None:
        """Add public names. Masking a part of one would only tell its readers the value."""
        self._public.update(names)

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
        if secret not in text:
            return
        # A phrase that is no more than the secret would also match where a message quotes that.
        phrases = (one for one in wording if any(map(str.isalpha, one.replace(secret, ""))))
        readable = (name for name in (*self._public, *phrases) if secret in name)
        for name in sorted(readable, key=lambda name: (-len(name), name)):
            text = text.replace(name, "\n" * len(name))  # no line of a secret matches this
        for match in re.finditer(re.escape(secret), text):
            yield match.span()
