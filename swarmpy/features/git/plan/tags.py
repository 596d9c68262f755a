"""Following tags: the one that `--branch` selects, and the rule against downgrades."""

import re
from collections.abc import Collection
from fnmatch import fnmatchcase

from msgspec.structs import replace

from swarmpy.features.git.plan.previews import MAX_BRANCH_LENGTH
from swarmpy.features.git.plan.remotes import Listing
from swarmpy.model.objects import Follow, FollowSettings

_WILDCARD = re.compile(r"[*?]|\[[^]]*]")
_RELEASE = re.compile(r"\D*(\d+(?:\.\d+)*)(?:\+[\w.-]+)?", re.ASCII)


def is_pattern(name: str) -> bool:
    """Return whether the name has a wildcard, which git allows in no ref."""
    return _WILDCARD.search(name) is not None


def names_tags(name: str, listing: Listing) -> bool:
    """Return whether a new `--branch` means tags. If a branch and a tag have that name, the branch wins."""
    return is_pattern(name) or (name not in listing.heads and name in listing.tags)


def _version(pattern: str, tag: str) -> tuple[int, ...]:
    """Return a release's numbers, or () for another tag. Text that the pattern spells out is ignored."""
    prefix, *_, suffix = _WILDCARD.split(pattern) if is_pattern(pattern) else ("", "")
    name = tag.removeprefix(prefix.rstrip("0123456789.")).removesuffix(suffix.lstrip("0123456789."))
    found = _RELEASE.fullmatch(name)
    return tuple(map(int, found[1].split("."))) if found else ()


def choose(pattern: str, names: Collection[str]) -> str:
    """Return the tag of that name, or the pattern's highest version that is no pre-release, or ""."""
    if not is_pattern(pattern):
        return pattern if pattern in names else ""
    matching = (name for name in names if len(name) <= MAX_BRANCH_LENGTH and fnmatchcase(name, pattern))
    version, tag = max(((_version(pattern, name), name) for name in matching), default=((), ""))
    return tag if version else ""


def resolve(settings: FollowSettings, listing: Listing) -> tuple[str, dict[str, str]]:
    """Return the chosen tag or "", and the commit of each branch.

    If the stack follows tags, the chosen tag's commit is listed under the followed name, as if that were a
    branch.
    """
    if not settings.follows_tags:
        return "", listing.heads
    heads = {name: commit for name, commit in listing.heads.items() if name != settings.branch}
    if tag := choose(settings.branch, listing.tags):
        heads[settings.branch] = listing.tags[tag]
    return tag, heads


def advanced(follow: Follow, tag: str, commit: str) -> Follow:
    """Return the stack with this tag as its current one, unless that would be a downgrade.

    A lower tag is chosen only if the higher one was deleted. The stack then stays where it is.
    """
    if follow.tag and _version(follow.branch, tag) < _version(follow.branch, follow.tag):
        return follow
    return replace(follow, tag=tag, tag_commit=commit)


def with_settings(follow: Follow, settings: FollowSettings) -> Follow:
    """Return the stack with these settings.

    A different `--branch` resets the current tag, because an explicit choice may go back to an older version.
    """
    if follow.settings is None or follow.settings.branch != settings.branch:
        follow = replace(follow, tag="", tag_commit="")
    return replace(follow, settings=settings, branch=settings.branch)


def newest_commit(follow: Follow, settings: FollowSettings, listing: Listing) -> str:
    """Return the commit that the stack would deploy with these settings, or "" if the listing has none."""
    tag, heads = resolve(settings, listing)
    commit = heads.get(settings.branch, "")
    return advanced(with_settings(follow, settings), tag, commit).tag_commit if tag else commit


def describe_missing(settings: FollowSettings) -> str:
    """Return what a repository lacks if `resolve` has no commit for the followed name."""
    if not settings.follows_tags:
        return f"no branch {settings.branch}"
    return f"no tag {settings.branch}" + (" that is a release" if is_pattern(settings.branch) else "")
