"""The code blocks of the how-to pages, for the tests that run them."""

import re
from pathlib import Path

PAGES = Path(__file__).parents[2] / "docs/how-to"


def blocks(page: str, language: str = "sh") -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```", (PAGES / page).read_text(), re.MULTILINE | re.DOTALL)
