"""All that an owner reads on ten ordinary days with each of three projects, so that a new line shows in review.

After a change to a message, `python -m tests.transcripts.test_days` writes the files again. Read their diff.
"""

import asyncio
import shutil
import sys
import tempfile
from pathlib import Path

import pytest

from tests.transcripts.terminal import run

HERE = Path(__file__).parent
DEPLOY = "swarmpy stack deploy -c compose.yaml"


async def wordpress(terminal):
    deploy = f"{DEPLOY} blog"
    await terminal.type(f"{DEPLOY} --route wordpress=blog.test,tls=off blog")
    await terminal.type(deploy)
    terminal.edit('DEBUG: "0"', 'DEBUG: "1"')
    await terminal.type(deploy)
    terminal.edit("64M", "128M", "uploads.ini")
    await terminal.type(deploy)
    terminal.edit("wordpress:6.8", "wordpress:6.9")
    await terminal.type(deploy)
    await terminal.type("swarmpy stack rollback --data blog")
    terminal.edit("restart: always", "tmpfs: [/tmp]")
    await terminal.type(deploy)
    await terminal.type("swarmpy service scale blog_wordpress=2", 1)
    terminal.edit('WORDPRESS_DEBUG: "1"', 'STATUS: "500"')
    await terminal.type(deploy, 1)
    await terminal.type("swarmpy service restart blog_wordpress")
    await terminal.type("swarmpy status blog", None)


async def django(terminal):
    deploy = f"{DEPLOY} shop"
    await terminal.type(f"{DEPLOY} --route web=shop.test,tls=off shop")
    terminal.edit("shop:1", "shop:2")
    terminal.edit("shop-migrate:1", "shop-migrate:2")
    await terminal.type(deploy)
    await terminal.type("swarmpy service scale shop_web=2")
    terminal.edit("LOG_LEVEL: info", "LOG_LEVEL: debug")
    await terminal.type(deploy)
    terminal.edit("shop:2", "shop:crash")
    await terminal.type(f"{DEPLOY} --atomic shop", 1)
    terminal.edit("shop:crash", "shop:3")
    terminal.edit("shop-migrate:2", "shop-migrate:3")
    await terminal.type(deploy)
    await terminal.type("swarmpy stack rollback --data shop")
    await terminal.type("swarmpy stack history shop")
    await terminal.type("swarmpy service update --limit-memory 512M shop_worker")
    await terminal.type("swarmpy status shop_web", None)


async def gitea(terminal):
    deploy = f"{DEPLOY} git"
    await terminal.type(f"{DEPLOY} --route server=git.test,port=3000,tls=off git")
    terminal.edit("LEVEL=info", "LEVEL=debug")
    await terminal.type(f"{DEPLOY} --plan git")
    await terminal.type(deploy)
    await terminal.type("swarmpy stack rollback git")
    terminal.edit("gitea:1.24", "gitea:crash")
    terminal.serves_before_crash = True
    await terminal.type(deploy, 1)
    terminal.serves_before_crash = False
    terminal.edit("gitea:crash", "gitea:1.25")
    await terminal.type(deploy)
    await terminal.type("swarmpy service update --image gitea/gitea:crash git_server", 1)
    await asyncio.sleep(30)
    await terminal.type("swarmpy status", None)
    await terminal.type("swarmpy stack rm git")
    await terminal.type("swarmpy volume rm --force git_gitea")


DAYS = {script.__name__: script for script in (wordpress, django, gitea)}


def record(name, folder):
    return run(shutil.copytree(HERE / "projects" / name, folder / name), DAYS[name]).transcript


@pytest.mark.parametrize("name", DAYS)
def test_the_output_is_as_recorded(tmp_path, name):
    assert record(name, tmp_path) == (HERE / f"{name}.txt").read_text()


if __name__ == "__main__":
    for name in sys.argv[1:] or DAYS:
        with tempfile.TemporaryDirectory() as folder:
            (HERE / f"{name}.txt").write_text(record(name, Path(folder)))
