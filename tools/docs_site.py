"""Builds the documentation site in build/site, and fails on a broken link, anchor or diagram.

The pages are written to be read in the repository. They are first copied to build/site-source, in the same
layout and with the files that they link to, and converted to what Zensical reads.
"""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote, urlsplit

import mdformat
import mmdr
from markdown_it import MarkdownIt

ROOT = Path(__file__).resolve().parent.parent
SOURCE = ROOT / "build" / "site-source"
PUBLISHED = ("README.md", "CHANGELOG.md", "CONTRIBUTING.md", "LICENSE", "docs", "deploy")
DIAGRAM = re.compile(r"^```mermaid\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def copy_sources() -> None:
    """Start from a fresh copy, so that a link to a deleted page is found."""
    shutil.rmtree(SOURCE, ignore_errors=True)
    SOURCE.mkdir(parents=True)
    for name in PUBLISHED:
        copy = shutil.copytree if (ROOT / name).is_dir() else shutil.copy
        copy(ROOT / name, SOURCE / name)


def draw_diagrams(page: Path, text: str) -> str:
    """Replace Mermaid blocks with SVG files. The theme would load Mermaid from another host."""

    def draw(block: re.Match[str]) -> str:
        image = page.with_name(f"{page.stem}-{block.start()}.svg")
        try:
            svg = mmdr.render(block[1]).svg()
        except ValueError as error:
            sys.exit(f"{page.relative_to(SOURCE)}: {error}")
        # With a relative width, an image has no size of its own and fills the column.
        width = re.search(r"max-width: ?([\d.]+)px", svg)
        if width:
            svg = svg.replace('width="100%"', f'width="{width[1]}"', 1)
        image.write_text(svg, encoding="utf-8")
        return f"[![Diagram]({image.name})]({image.name})"

    return DIAGRAM.sub(draw, text)


def convert(page: Path) -> None:
    """Rewrite a page for Python-Markdown, which unlike CommonMark needs four spaces inside a list item."""
    text = draw_diagrams(page, page.read_text(encoding="utf-8"))
    page.write_text(mdformat.text(text, extensions={"gfm", "mkdocs"}), encoding="utf-8")


def linked_files(page: Path) -> Iterator[Path]:
    """Yield the targets of local links that are not pages. Zensical checks only pages and images."""
    for block in MarkdownIt().enable("table").parse(page.read_text(encoding="utf-8")):
        for token in block.children or ():
            link = urlsplit(str(token.attrs.get("href", "")))
            if link.path and not link.scheme and not link.path.endswith(".md"):
                yield (page.parent / unquote(link.path)).resolve()


def write_listing(folder: Path) -> None:
    """Give a linked folder a page, as a repository's browser does."""
    files = sorted(path.relative_to(folder) for path in folder.rglob("*") if path.is_file())
    items = "".join(f"- [`{path}`]({path})\n" for path in files)
    (folder / "README.md").write_text(f"# {folder.relative_to(SOURCE)}\n\n{items}", encoding="utf-8")


def check_navigation() -> Iterator[str]:
    """Report pages that the navigation lacks, and entries without a page. Zensical accepts both."""
    navigation = (ROOT / "mkdocs.yml").read_text(encoding="utf-8").partition("\nnav:")[2]
    listed = set(re.findall(r"\S+\.md$", navigation, re.MULTILINE))
    pages = {str(page.relative_to(ROOT)) for page in (ROOT / "docs").rglob("*.md")}
    for page in sorted(pages - listed):
        yield f"{page} is not in the navigation: add it to mkdocs.yml"
    for page in sorted(listed):
        if not (SOURCE / page).exists():
            yield f"mkdocs.yml lists {page}, which does not exist"


def build() -> bool:
    """Run Zensical. It colours its report even in a log, and ends a failed check with a traceback."""
    command = [sys.executable, "-m", "zensical", "build", "--clean", "--strict"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    report = re.sub(r"\x1b\[[\d;]*m", "", done.stdout + done.stderr)
    if "Aborted because --strict" in report:
        report = report.partition("Traceback")[0]
    sys.stdout.write(report)
    return done.returncode == 0


def main() -> None:
    """Exit with a list of the errors, if there are any."""
    copy_sources()
    errors = list(check_navigation())
    for page in sorted(SOURCE.rglob("*.md")):
        convert(page)
        for target in linked_files(page):
            if not (target.is_relative_to(SOURCE) and target.exists()):
                errors.append(f"{page.relative_to(SOURCE)} links to {target.name}, which is not in the site")
            elif target.is_dir() and not (target / "README.md").exists():
                write_listing(target)
    if not build():
        errors.append("the site was not built: see above (line numbers are those in build/site-source)")
    if errors:
        sys.exit("\n".join(f"docs: {error}" for error in errors))
    sys.stdout.write("To read it: python3 -m http.server --bind 127.0.0.1 --directory build/site\n")


if __name__ == "__main__":
    main()
