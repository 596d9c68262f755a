"""Explains why an unchanged file still updates a service that `docker stack deploy` had deployed."""

import json
import posixpath
from collections.abc import Iterator, Mapping
from typing import Any

from swarmpy.compose.context import PROJECT_NAME
from swarmpy.compose.equivalents import Applied
from swarmpy.compose.errors import ComposeError, message, quote
from swarmpy.compose.stack import Stack
from swarmpy.model.dotted import dig

Json = dict[str, Any]
_CONTAINER = "TaskTemplate.ContainerSpec"
_TEXTS = ("Labels", *(f"{_CONTAINER}.{key}" for key in ("Labels", "Env", "Command", "Args", "Hostname")))


def explain_updates(
    stack: Stack, namespace: str, deployed: Mapping[str, Json], *, is_known: bool = False
) -> Iterator[str]:
    """Yield a note for each key or variable that was ignored when the `deployed` specs, by name, were made.

    `is_known` means that the release history has the last deployment. That deployment applied every key, so a
    key that differs was added to the file since, and gets no note. Raises ComposeError if the stack's name in
    COMPOSE_PROJECT_NAME would change the source of a mount, so that a service would no longer see its data.
    """
    for applied in stack.applied:
        if not is_known and applied.service in deployed and _was_ignored(applied, deployed[applied.service]):
            yield message(
                applied.where,
                f"service {applied.service} is updated to apply `{applied.key}`, which `docker stack deploy` "
                "ignores",
            )
    if not stack.uses_name:
        return
    for spec in stack.services:
        if (old := deployed.get(spec["Name"])) is None:
            continue
        where = stack.locations[f"service/{spec['Name']}"]
        _check_mounts(old, spec, namespace, where)
        if any(_lacks_name(_text(old, path), _text(spec, path), namespace) for path in _TEXTS):
            yield message(
                where,
                f"service {spec['Name']} is updated because {PROJECT_NAME} is now the stack's name; in "
                "`docker stack deploy` it is empty",
            )


def _was_ignored(applied: Applied, old: Json) -> bool:
    value = dig(old, applied.path)
    if applied.key == "network_mode":  # stored attachments have IDs, and `host` and `none` no aliases
        return any(attachment.get("Aliases") for attachment in value or ())
    if applied.key == "scale":
        return bool(dig(old, "Mode.Replicated.Replicas") == 1 != dig(applied.after, "Replicated.Replicas"))
    return bool(_pruned(value) == _pruned(applied.before) != _pruned(applied.after))


def _pruned(value: Any) -> Any:
    """Return `value` without the empty fields that clients add or omit."""
    if isinstance(value, dict):
        return {key: kept for key, item in value.items() if (kept := _pruned(item))} or None
    return [_pruned(item) for item in value] or None if isinstance(value, list) else value


def _text(spec: Json, path: str) -> str:
    return json.dumps(dig(spec, path), sort_keys=True)


def _lacks_name(old: str, new: str, namespace: str) -> bool:
    """Whether the texts differ only in that `new` has the stack's name more often."""
    same = posixpath.normpath(old.replace(namespace, "")) == posixpath.normpath(new.replace(namespace, ""))
    return same and old.count(namespace) < new.count(namespace)


def _check_mounts(old: Json, new: Json, namespace: str, where: str) -> None:
    sources = {mount["Target"]: mount.get("Source") for mount in dig(old, f"{_CONTAINER}.Mounts") or ()}
    for mount in dig(new, f"{_CONTAINER}.Mounts") or ():
        before = sources.get(mount["Target"])
        after = mount.get("Source")
        if before and after and _lacks_name(before, after, namespace):
            raise ComposeError(
                where,
                f"service {new['Name']} would mount {quote(after)} in place of {quote(before)}, because "
                f"{PROJECT_NAME} is now the stack's name; set {PROJECT_NAME}= to keep the data, or "
                f"{PROJECT_NAME}={namespace} to switch",
            )
