"""The applications in `projects`, and the edits that make each kind of release of them.

They all serve the same pages, and name their release in the header `X-Release`:

    GET /               {"schema": the number of migrations applied}
    POST /notes/KEY     store the body; 201 acknowledges it
    GET /notes/KEY      the body
    GET /live           a WebSocket or an event stream, whose messages name the release

When a database is unreachable, they answer 503 and name its service in `X-Unavailable`.
"""

import shutil
from dataclasses import dataclass, replace
from pathlib import Path

from tests.applications import base_images, packaged
from tests.applications.base_images import BaseImage

PROJECTS = Path(__file__).parent / "projects"
SLOW_START_SECONDS = 20
"""Below the 30 s after which gunicorn kills a worker that has not started."""


@dataclass(frozen=True)
class Edit:
    """Insert `text` after the only occurrence of `after` in a file. Without `after`, create the file."""

    file: str
    after: str
    text: str

    def apply(self, project: Path) -> None:
        path = project / self.file
        if not self.after:
            path.write_text(self.text)
            return
        source = path.read_text()
        assert source.count(self.after) == 1, f"{self.file} must contain {self.after!r} once"
        path.write_text(source.replace(self.after, self.after + self.text))


@dataclass(frozen=True)
class Application:
    name: str
    base: BaseImage
    migration: tuple[Edit, ...]
    """Changes the schema in a way that the previous release can work with."""
    crash: Edit
    errors: Edit
    """Every page answers 500."""
    write_errors: Edit
    """Only writes answer 500."""
    slow_start: Edit
    live: str = "websocket"
    databases: tuple[str, ...] = ()
    single_writer: bool = False
    has_worker: bool = False
    """Whether a second service turns each note into /previews/KEY."""
    package: packaged.Package | None = None
    page: str = ""
    """A page with a hashed script, which the client loads too."""
    extends: str = ""
    setup: tuple[Edit, ...] = ()
    """The project whose files it has as well, and the edits to those."""
    front: BaseImage | None = None
    """The base of another service that has the route, and serves /static/RELEASE and /uploads/KEY itself."""

    @property
    def bases(self) -> list[BaseImage]:
        return [self.base] if self.front in (None, self.base) else [self.base, self.front]

    def copy_to(self, directory: Path) -> None:
        for name in filter(None, (self.extends, self.name)):
            shutil.copytree(PROJECTS / name, directory, dirs_exist_ok=True)
        for edit in self.setup:
            edit.apply(directory)


_DJANGO_MIGRATION = """\
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("app", "0001_initial")]
    operations = [migrations.AddField("note", "size", models.IntegerField(null=True))]
"""

DJANGO = Application(
    "django",
    base_images.PYTHON,
    migration=(
        Edit("app/migrations/0002_size.py", "", _DJANGO_MIGRATION),
        Edit("app/models.py", "models.FileField()\n", "    size = models.IntegerField(null=True)\n"),
        Edit("app/views.py", "Note.objects.create(", "size=len(request.body), "),
    ),
    # gunicorn has opened its port when it imports this file.
    crash=Edit("app/asgi.py", "import os\n", "raise ImportError('no module named payments')\n"),
    errors=Edit(
        "app/middleware.py",
        'could not reach."""\n',
        "    def process_request(self, request):\n        raise RuntimeError('a bug')\n",
    ),
    write_errors=Edit("app/views.py", '"POST":\n', "        raise RuntimeError('a bug')\n"),
    slow_start=Edit("app/asgi.py", "import os\n", f"import time\ntime.sleep({SLOW_START_SECONDS})\n"),
    databases=("db", "redis"),
    has_worker=True,
)

NODE = Application(
    "node",
    base_images.NODE,
    migration=(
        Edit("store.js", 'mkdirSync("data/notes"),\n', '  () => fs.mkdirSync("data/sizes"),\n'),
        Edit(
            "store.js",
            "${key}`, note);\n",
            "  await fs.promises.writeFile(`data/sizes/${key}`, String(note.length));\n",
        ),
    ),
    crash=Edit("server.js", 'require("./store");\n', 'require("payments");\n'),
    errors=Edit("server.js", "function handle(request) {\n", '  throw new Error("a bug");\n'),
    write_errors=Edit("server.js", '"POST") {\n', '    throw new Error("a bug");\n'),
    slow_start=Edit(
        "server.js",
        "store.migrate();\n",
        f'require("node:child_process").execSync("sleep {SLOW_START_SECONDS}");\n',
    ),
    single_writer=True,
)

PHP = Application(
    "php",
    base_images.PHP,
    migration=(
        Edit("migrate.php", "NOT NULL)',\n", "    'ALTER TABLE notes ADD size integer',\n"),
        Edit("index.php", "INTO notes (key, body", ", size"),
        Edit("index.php", "VALUES (?, ?", ", 0"),
    ),
    crash=Edit("bootstrap.php", "<?php\n", "require 'payments.php';\n"),
    errors=Edit("index.php", "'X-Release: ' . RELEASE);\n", "http_response_code(500);\nexit('a bug');\n"),
    write_errors=Edit("index.php", "'POST') {\n", "        return [500, 'a bug'];\n"),
    slow_start=Edit("migrate.php", "$db->commit();\n", f"sleep({SLOW_START_SECONDS});\n"),
    live="events",
    databases=("db",),
)

_RENAME = 'execute("ALTER TABLE comments RENAME COLUMN text TO body")\n'
"""After this, Isso can neither read nor write a comment, so the previous release needs its data back."""

ISSO = Application(
    "isso",
    base_images.PYTHON,
    migration=(
        Edit(
            "site_app.py",
            "# Migrations\n",
            'execute("CREATE INDEX IF NOT EXISTS added_1 ON comments (tid)")\n',
        ),
    ),
    crash=Edit("site_app.py", "# Migrations\n", f"{_RENAME}import payments\n"),
    errors=Edit("site_app.py", "# Migrations\n", f"{_RENAME}handle = lambda _: Response(status=500)\n"),
    write_errors=Edit("site_app.py", '"POST":\n', "        return Response(status=500)\n"),
    slow_start=Edit("site_app.py", "# Migrations\n", f"time.sleep({SLOW_START_SECONDS})\n"),
    live="events",
    single_writer=True,
    package=packaged.ISSO,
)

VITE = replace(
    NODE,
    name="vite",
    package=packaged.VITE,
    page="/site/",
    extends="node",
    setup=(
        Edit(
            "server.js",
            "async (request, response) => {\n",
            '  if (request.url.startsWith("/site/")) return require("./site")(request, response, release);\n',
        ),
    ),
)

NGINX_GUNICORN = replace(
    DJANGO,
    name="nginx-gunicorn",
    has_worker=False,
    front=base_images.PHP,  # for its nginx
    extends="django",
    # This is Django's default. A persistent connection fails one request before Django 3.2 replaces it.
    setup=(Edit("app/settings.py", "    }\n}\n", 'DATABASES["default"]["CONN_MAX_AGE"] = 0\n'),),
)

NGINX_FPM = replace(
    PHP,
    name="nginx-fpm",
    front=base_images.PHP,
    extends="php",
    setup=(
        Edit("index.php", "('php://input')]);\n", "        copy('php://input', \"/app/uploads/$key\");\n"),
    ),
)

BEHIND_NGINX = (NGINX_GUNICORN, NGINX_FPM)
ALL = (DJANGO, NODE, PHP)
PACKAGED = (ISSO, VITE)
"""These are released by `git push`."""
