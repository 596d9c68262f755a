"""The Compose file and every command of the PostgreSQL how-to, read from the page, with two major versions."""

import os
import subprocess
import sys
import time

import pytest
import yaml

from swarmpy.lab import lab as labs
from swarmpy.lab.layout import CLIENT, REGISTRY
from tests import postgres
from tests.docker_cli import from_conda_forge
from tests.e2e.cluster import Cluster
from tests.e2e.how_to import blocks
from tests.e2e.private_labs import new_lab
from tests.features.git.server import Project

pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.restic,
    pytest.mark.postgres,
    pytest.mark.full,
    pytest.mark.timeout(900),
]

NEWER = "registry:5000/postgres:17"
APPLICATION = {
    "Dockerfile": f"""FROM {postgres.IMAGE} AS client
FROM scratch
COPY --from=client / /
WORKDIR /app
COPY migrate page schema.sql ./
RUN mkdir cgi-bin uploads && chmod +x migrate page && mv page cgi-bin && ln -s /usr/lib/postgresql/*/bin/psql /bin
EXPOSE 80
STOPSIGNAL SIGKILL
CMD ["httpd", "-f"]
""",
    "migrate": '#!/bin/sh\nexec psql "$DATABASE_URL" -v ON_ERROR_STOP=1 -f schema.sql\n',
    "page": '#!/bin/sh\nprintf "Content-Type: text/plain\\r\\n\\r\\n"\npsql "$DATABASE_URL" -Atc "TABLE orders" 2>&1\n',
    "schema.sql": "CREATE TABLE IF NOT EXISTS orders (item text);\n",
}


class Shop:
    """The page's project. Only its image differs."""

    def __init__(self, cluster: Cluster, project: Project, url: str) -> None:
        self.cluster = cluster
        self.project = project
        self.url = url
        self.compose = yaml.safe_load(blocks("postgresql.md", "yaml")[0])
        self.compose["services"]["db"]["image"] = postgres.IMAGE

    def sh(self, script: str) -> str:
        done = subprocess.run(
            ["bash", "-eo", "pipefail", "-c", f'swarmpy() {{ {sys.executable} -m swarmpy "$@"; }}\n{script}'],
            cwd=self.project.folder,
            env=os.environ | {"SWARMPY_HOST": self.cluster.socket("m1", "SWARMPY_HOST")},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        print(time.strftime("%T"), script, f"\n{done.stdout}", flush=True)
        assert done.returncode == 0
        return done.stdout

    def push(self, subject: str, files: dict[str, str] | None = None) -> None:
        self.project.push(subject, {"compose.yaml": yaml.safe_dump(self.compose), **(files or {})})

    def follow(self, stack: str) -> None:
        variables = f"HOST={stack}.test,tls=off\nDB_PASSWORD=first-of-{stack}\n"
        (self.project.folder / "env").write_text(variables)
        command = f"swarmpy stack follow --interval 1h --env-file env {stack} {self.url}"
        self.sh(f"swarmpy grant add {stack} host={stack}.test")
        self.sh(
            f"({command} 2>&1 || true) | tee /dev/stderr | grep ^ssh-ed25519 >>authorized_keys; {command}"
        )

    def visit(self, stack: str) -> str:
        url = f"http://{self.cluster.lab.node('m1').address}/cgi-bin/page"
        curl = ("curl", "-s", "--noproxy", "*", "-H", f"Host: {stack}.test", url)
        return self.cluster.exec_on(CLIENT, *curl).stdout.strip()


@pytest.fixture
def shop(tmp_path):
    if not from_conda_forge("postgresql=17", tmp_path / "newer"):
        pytest.skip("needs micromamba, for a second version of PostgreSQL")
    with new_lab("chores", workers=0) as cluster:
        lab = cluster.lab
        postgres.push(cluster)
        postgres.push(cluster, reference=NEWER, home=tmp_path / "newer")
        project = Project(tmp_path / "git")
        server = lab.node(REGISTRY)
        with project.served(server.address, 22, labs.node_command(lab, server, [])) as url:
            shop = Shop(cluster, project, url)
            shop.push("First", APPLICATION)
            shop.follow("shop")
            shop.sh("""swarmpy exec shop_db psql -U app -c "INSERT INTO orders VALUES ('tea')" """)
            yield shop


def test_every_recipe(shop):
    # test_password_rotation.py runs the two blocks that rotate the password
    migration, password, _, _, copy, switch = blocks("postgresql.md")
    dump, load = blocks("stateful-services.md")[0].split("\n", 1)
    shop.sh("echo correct horse battery >key")
    shop.sh('swarmpy snapshot configure --schedule none --repo "$PWD/snapshots" --password-file key --force')
    shop.sh("swarmpy snapshot create")

    column = "ALTER TABLE orders ADD IF NOT EXISTS amount int DEFAULT 1;\n"
    shop.push("Add a column", {"schema.sql": APPLICATION["schema.sql"] + column})
    shop.sh("swarmpy stack follow shop")
    assert "ALTER TABLE" in shop.sh(migration)
    assert shop.visit("shop") == "tea|1"

    shop.sh(password)
    assert shop.visit("shop") == "tea|1"
    old_login = "swarmpy exec shop_web psql postgresql://app:first-of-shop@db/app -c '' || true"
    assert "authentication failed" in shop.sh(old_login)

    shop.sh(dump)
    shop.sh("swarmpy exec shop_db psql -U app -c 'DELETE FROM orders'")
    shop.sh(load)
    assert shop.visit("shop") == "tea|1"

    upgrade_and_revert(shop, copy, switch)


def upgrade_and_revert(shop: Shop, copy: str, switch: str) -> None:
    services = shop.compose["services"]
    services["db17"] = services["db"] | {"image": NEWER, "volumes": [f"data17:{postgres.DATA}"]}
    shop.compose["volumes"]["data17"] = None
    shop.push("Add PostgreSQL 17")
    shop.sh(copy)

    del services["db"]
    migrate = services["migrate"]
    migrate["environment"]["DATABASE_URL"] = migrate["environment"]["DATABASE_URL"].replace("@db", "@db17")
    migrate["depends_on"]["db17"] = migrate["depends_on"].pop("db")
    shop.push("Use PostgreSQL 17")
    shop.sh(switch)
    write = "swarmpy exec shop_db17 psql -U app -c 'UPDATE orders SET amount = 2 RETURNING version()'"
    assert "PostgreSQL 17" in shop.sh(write)
    assert shop.visit("shop") == "tea|2"

    shop.project.git("revert", "--no-commit", "HEAD")
    shop.project.push("Go back")
    shop.sh("swarmpy stack follow shop")
    assert shop.visit("shop") == "tea|1"
