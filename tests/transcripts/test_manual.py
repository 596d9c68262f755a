"""The `console` blocks of the how-tos are what the CLI prints on a simulated cluster, apart from IDs and times.

A line `...` stands for lines that a page leaves out. `python -m tests.transcripts.test_manual` prints the
whole session, to copy from.
"""

import asyncio
import re
import tempfile
from pathlib import Path

import pytest

from swarmpy.features.routes.plan.certificates import account_of
from tests.e2e.how_to import PAGES, blocks
from tests.transcripts.terminal import run, without_variation

OTHER_SESSIONS = ("get-it-back.md", "move-from-compose.md")
"""These pages show other projects."""
CHECKED = sorted(
    page.name
    for page in PAGES.glob("*.md")
    if page.name not in OTHER_SESSIONS and blocks(page.name, "console")
)
COMPOSE = """
services:
  web:
    image: shop:1
    expose: ["8000"]
    depends_on: [db]
  db:
    image: postgres:17
    volumes: [data:/var/lib/postgresql/data]
volumes:
  data:
"""


async def run_a_site(terminal):
    await terminal.type("swarmpy swarm update --acme-agree")
    await asyncio.sleep(5)
    terminal.sim.acme.responders["shop.example.com"] = lambda: account_of(terminal.state).thumbprint
    await terminal.type("swarmpy stack deploy --route web=shop.example.com shop")
    await asyncio.sleep(200)
    await terminal.type("swarmpy route ls")
    await terminal.type("swarmpy status shop")
    await terminal.type("swarmpy stack ps shop")
    terminal.edit("shop:1", "shop:2")
    await terminal.type("swarmpy stack deploy --plan shop")
    await terminal.type("swarmpy stack deploy shop")
    terminal.edit("shop:2", "shop:crash")
    await terminal.type("swarmpy stack deploy shop", 1)
    await asyncio.sleep(30)
    await terminal.type("swarmpy explain --since 12h shop")
    await terminal.type("swarmpy service scale shop_web=2")
    await terminal.type("swarmpy service update --canary 0% --image shop:3 shop_web")
    await terminal.type("swarmpy service promote shop_web")


async def operate(terminal):
    await terminal.type("swarmpy snapshot create")
    await terminal.type("swarmpy volume ls")
    await terminal.type("swarmpy volume move shop_data --to w2")
    await terminal.type("swarmpy node update --availability drain --wait w2")
    await terminal.type("swarmpy node update --availability active w2")
    await terminal.type(
        "swarmpy service create --name report --mode replicated-job --schedule @daily migrate:1"
    )
    await terminal.type("swarmpy service run report")
    await terminal.type("swarmpy service runs report")
    await terminal.type("swarmpy doctor --cluster", 1)
    await terminal.type("swarmpy swarm ca --rotate")


async def session(terminal):
    (terminal.folder / "compose.yaml").write_text(COMPOSE)
    await run_a_site(terminal)
    await operate(terminal)


def comparable(text):
    return re.sub(r"(?m) +$", "", without_variation(text))


@pytest.fixture(scope="module")
def printed(tmp_path_factory):
    """Each command of the session, with its output."""
    transcript = comparable(run(tmp_path_factory.mktemp("shop"), session, workers=2).transcript)
    return re.split(r"(?m)^(?=\$ )", re.sub(r"(?m)^(?:# |\[exit ).*\n", "", transcript))


@pytest.mark.parametrize("page", CHECKED)
def test_a_page_shows_what_the_commands_print(printed, page):
    for block in blocks(page, "console"):
        for shown in re.split(r"(?m)^(?=\$ )", comparable(block))[1:]:
            pattern = "(?:.*\n)*".join(map(re.escape, re.split(r"(?m)^\.\.\.\n", shown)))
            outputs = [output for output in printed if output.startswith(shown.splitlines(keepends=True)[0])]
            assert any(re.fullmatch(pattern, output) for output in outputs), "".join([shown, *outputs])


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        print("\n".join(run(Path(folder), session, workers=2).lines))
