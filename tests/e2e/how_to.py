"""The code blocks of the how-to pages, for the tests that run them."""

import re
from pathlib import Path

PAGES = Path(__file__).parents[2] / "docs/how-to"


def blocks(page: str, language: str = "sh", section: str = "") -> list[str]:
    """Return the blocks of the whole page, or of the section with that heading."""
    text = (PAGES / page).read_text()
    if section:
        text = text.split(f"\n## {section}\n")[1].partition("\n## ")[0]
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
