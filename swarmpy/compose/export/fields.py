"""Reading an API object so that no field is lost silently: whatever was not taken is reported."""

import json
from collections.abc import Iterator
from typing import Any

_ZERO_IS_A_VALUE = ("SwapBytes", "MemorySwappiness")


class Fields:
    """A JSON object whose fields are taken one by one. The object itself is not changed."""

    def __init__(self, value: dict[str, Any] | None, path: str = "", notes: list[str] | None = None) -> None:
        self.is_present = value is not None
        self._rest = dict(value or {})
        self._path = path
        self._children: list[Fields] = []
        self._notes = [] if notes is None else notes

    def peek(self, key: str) -> Any:
        """Return a field's value, which still counts as not taken."""
        return self._rest.get(key)

    def take(self, key: str, default: Any = None) -> Any:
        """Return a field's value, or None if it is absent or equals `default`."""
        value = self._rest.pop(key, None)
        return None if value == default else value

    def skip(self, key: str, default: Any) -> None:
        """Take a field only if it has its `default` value."""
        if self._rest.get(key) == default:
            del self._rest[key]

    def child(self, key: str) -> Fields:
        """Return the object in a field."""
        return self._adopt(self.take(key), key)

    def each(self, key: str) -> list[Fields]:
        """Return the objects in a list."""
        return [self._adopt(item, f"{key}[{index}]") for index, item in enumerate(self.take(key) or ())]

    def pairs(self, key: str, *without: str) -> dict[str, str]:
        """Return a mapping of strings, such as labels, sorted."""
        pairs = self.take(key) or {}
        if "<<" in pairs:
            self.note(key, "the key << is left out, because YAML reserves it")
        return {name: pairs[name] for name in sorted(pairs) if name not in ("<<", *without)}

    def note(self, key: str, text: str) -> None:
        """Report something about a field."""
        self._notes.append(f"{self._path}{key}: {text}")

    def report(self) -> list[str]:
        """Return the notes, followed by one for each field that is set and was not taken."""
        return [*self._notes, *self._untaken()]

    def _adopt(self, value: dict[str, Any] | None, key: str) -> Fields:
        self._children.append(Fields(value, f"{self._path}{key}.", self._notes))
        return self._children[-1]

    def _untaken(self) -> Iterator[str]:
        for key, value in self._rest.items():
            if _is_set(value) or (key in _ZERO_IS_A_VALUE and value is not None):
                text = json.dumps(value, ensure_ascii=False)
                yield f"{self._path}{key}: left out, because a stack file cannot express {text}"
        for child in self._children:
            yield from child._untaken()


def _is_set(value: Any) -> bool:
    return any(map(_is_set, value.values())) if isinstance(value, dict) else bool(value)
