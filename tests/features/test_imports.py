"""The architecture page lists the imports between features as they are."""

import re
from pathlib import Path

from tests.conventions import ROOT

IMPORT = re.compile(r"^ *(?:lazy )?(?:from|import) swarmpy\.features(?:\.| import )(\w+)", re.MULTILINE)


def imported_features(feature: Path) -> set[str]:
    found = {name for path in feature.rglob("*.py") for name in IMPORT.findall(path.read_text())}
    return found - {feature.name}


def test_the_architecture_page_lists_each_import_between_features():
    page = (ROOT / "docs/design/architecture.md").read_text()
    table = page.split("### Imports between features\n")[1].partition("\n#")[0]
    listed = {}
    for features, imported in re.findall(r"^\| (`.*) \| (.*) \|$", table, re.MULTILINE):
        for name in re.findall(r"`(\w+)`", features):
            listed[name] = set(re.findall(r"`(\w+)`", imported))
    folders = [path.parent for path in (ROOT / "swarmpy/features").glob("*/__init__.py")]
    assert listed == {folder.name: imported_features(folder) for folder in folders}
