"""Every target, permission, object kind, spec field and label has a rule, and every rule has its subject."""

from collections.abc import Iterator

from msgspec import inspect

from swarmpy.api.access import targets
from swarmpy.api.router import Target
from swarmpy.model import grants
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.specs import FileSpec, NetworkSpec, ServiceSpec
from swarmpy.plan.access import commands, fields, view
from swarmpy.plan.admission.label_warnings import KNOWN
from swarmpy.plan.declaration import Permission
from tests.conventions import ROOT


def test_targets() -> None:
    assert set(Target) ^ targets.CHECKS.keys() == set(), "see CHECKS in swarmpy/api/access/targets.py"


def test_permissions() -> None:
    assert set(Permission) ^ commands.RULES.keys() == set(), "see RULES in swarmpy/plan/access/commands.py"


def test_kinds() -> None:
    assert REGISTRY.keys() ^ view.SELECTORS.keys() == set(), "see SELECTORS in swarmpy/plan/access/view.py"


def _fields(info: inspect.Type) -> Iterator[tuple[str, str]]:
    if isinstance(info, inspect.StructType):
        for field in info.fields:
            yield info.cls.__name__, field.name
            yield from _fields(field.type)
    elif isinstance(info, inspect.UnionType):
        for member in info.types:
            yield from _fields(member)
    elif isinstance(info, inspect.CollectionType):
        yield from _fields(info.item_type)
    elif isinstance(info, inspect.DictType):  # the rules do not descend into a mapping
        assert not isinstance(info.value_type, inspect.StructType)


def test_spec_fields() -> None:
    declared = {
        one for root in (ServiceSpec, NetworkSpec, FileSpec) for one in _fields(inspect.type_info(root))
    }
    ruled = {(kind.__name__, name) for kind, rules in fields.FIELDS.items() for name in rules}
    assert declared ^ ruled == set(), "see FIELDS in swarmpy/plan/access/fields.py"


def test_labels() -> None:
    assert KNOWN.keys() ^ fields.LABELS.keys() == set(), "see LABELS in swarmpy/plan/access/fields.py"


def test_grants_are_documented() -> None:
    page = (ROOT / "docs/reference/permissions.md").read_text()
    assert [kind for kind in grants.KINDS if f"| `{kind}" not in page] == []
