"""Suggestions for mistyped commands, flags and choices."""

from collections.abc import Iterable
lazy from difflib import get_close_matches

MIN_SIMILARITY = 0.7
"""The lowest difflib ratio that counts as a typo. Two swapped letters in a four-letter word score 0.75."""
MAX_SUGGESTIONS = 3


def suggest(word: str, known: Iterable[str]) -> str:
    """Return a paragraph to append to an error about `word`, or "" if nothing in `known` is like it.

    Names that `word` abbreviates come first, then the most similar name, then names that it contracts, as
    "mv" does "move". Case and leading dashes are ignored.
    """
    typed = word.lstrip("-").lower()
    names = {name.lstrip("-"): name for name in known}
    longer = sorted(name for name in names if len(typed) > 1 and name.startswith(typed))
    if typed in names or not 0 < len(longer) <= MAX_SUGGESTIONS:
        matches = get_close_matches(typed, list(names), 1, MIN_SIMILARITY)
    else:
        matches = longer
    matches = matches or sorted(name for name in names if _contracts(typed, name))
    return did_you_mean([names[match] for match in matches])


def did_you_mean(names: list[str]) -> str:
    """Return a paragraph that suggests the first few of `names`, or "" if there are none."""
    quoted = " or ".join(f"'{name}'" for name in names[:MAX_SUGGESTIONS])
    return f"\n\nDid you mean {quoted}?" if quoted else ""


def _contracts(typed: str, name: str) -> bool:
    """Return whether `typed` is the first letter of `name` and some of its later letters, in order."""
    rest = iter(name[1:])
    return len(typed) > 1 and name.startswith(typed[0]) and all(letter in rest for letter in typed[1:])
