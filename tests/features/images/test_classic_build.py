"""What a classic build sends to the Engine, compared with the docker CLI on generated `.dockerignore` files."""

import base64
import io
import json
import os
import random
import socketserver
import subprocess
import tarfile
import tempfile
import threading
from collections.abc import Iterator
from contextlib import nullcontext
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

import pytest

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.compose.build import Build
from swarmpy.features.images.cli.build import build_all

SEEDS = int(os.environ.get("SWARMPY_DOCKERIGNORE_SEEDS", "30"))
DIRECTORIES = ("secrets", "src", "log", "Log", "a.b", ".git", "é")
FILES = ("README.md", "a.key", "prod.env", ".env", "a+b", "[x]", "x", "a b", "#c", "!d", "(e)$", "logs")
GLOBS = ("*", "**", "**", "**.env", "*.env", "*.*", "?", "???", "l**", "s**s", "**g*", "[a-l]*", "[^s]*", "[Ll]og",
         "\\[x]", "\\!d", ".", "..", "***", ".*", "Dockerfile")  # fmt: skip


class Recorder(socketserver.ThreadingUnixStreamServer):
    """Stands in for the Engine, and keeps the last build request."""

    names: list[str] | None = None
    logins: Any = None
    recorded: Any = None
    answer = b'{"aux": {"ID": "sha256:1"}}\n'

    @property
    def host(self) -> str:
        return f"unix://{self.server_address}"


class Handler(BaseHTTPRequestHandler):
    server: Recorder

    def do_HEAD(self) -> None:
        self.send_response(200)
        self.send_header("Api-Version", "1.44")
        self.end_headers()

    def do_POST(self) -> None:
        if self.path.endswith("/system/builds"):
            self.server.recorded = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            self.do_HEAD()
            return
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size + 2)[:size]
        self.rfile.readline()
        with tarfile.open(fileobj=io.BytesIO(body)) as tar:
            self.server.names = sorted(tar.getnames())
        self.server.logins = json.loads(base64.urlsafe_b64decode(self.headers["X-Registry-Config"]))
        self.do_HEAD()
        self.wfile.write(self.server.answer)

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture
def engine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Recorder]:
    monkeypatch.setenv("DOCKER_BUILDKIT", "0")
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    with tempfile.TemporaryDirectory() as directory, Recorder(f"{directory}/e.sock", Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def context(tmp_path: Path) -> Path:
    return make_tree(tmp_path / "context")


def make_tree(root: Path) -> Path:
    generator = random.Random(0)
    paths = ["secrets/a.key", "secrets/README.md", "prod.env", "src/Log/x", "src/log/x"]
    paths += (
        "/".join([*generator.choices(DIRECTORIES, k=generator.randrange(4)), generator.choice(FILES)])
        for _ in range(80)
    )
    for path in paths:
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).touch()
    (root / "link").symlink_to("secrets")
    (root / "Dockerfile").write_text("FROM scratch\nCOPY . /\n")
    return root


def generate(seed: int) -> str:
    generator = random.Random(seed)
    lines = []
    for _ in range(generator.randint(1, 6)):
        parts = [
            generator.choice(generator.choice((DIRECTORIES, GLOBS))) for _ in range(generator.randrange(3))
        ]
        parts.append(generator.choice(generator.choice((DIRECTORIES, FILES, GLOBS, GLOBS))))
        start = generator.choice(("", "", "", "", "!", "!", "! ", "/", "!/", "./", " ", "#"))
        lines.append(start + "/".join(parts) + generator.choice(("", "", "", "/", " ", "\r")))
    return "\n".join(lines)


def build(engine: Recorder, context: Path) -> list[str] | None:
    build_all(Client(engine.host), [Build("i", str(context), str(context / "Dockerfile"))], quiet=True)
    return engine.names


def test_wildcard_exception_reaches_into_ignored_directories(engine: Recorder, context: Path) -> None:
    (context / "app/deep").mkdir(parents=True)
    (context / "app/deep/a.py").touch()
    (context / ".dockerignore").write_text("*\n!**/*.py")
    assert build(engine, context) == [".dockerignore", "Dockerfile", "app", "app/deep", "app/deep/a.py"]


@pytest.mark.docker_cli
def test_the_context_has_the_files_that_buildkit_selects(engine: Recorder, context: Path) -> None:
    """BuildKit has the docker CLI's matcher, but also searches ignored directories, and sends the parents of
    what it finds. An exception for a missing file in each directory makes the CLI search them too.
    """
    directories = (path.relative_to(context) for path, _, _ in context.walk())
    search_all = "".join(f"\n!{path}/missing" for path in directories)
    known = [
        "*\n!**/*.key",
        "*\n!*/README.md",
        "**/secrets\n!secrets/README.md",
        "**.env",
        "**/log",
        "*\n!src/log",
        "!secrets/a.key\nsecrets",
        "/",
        "?d\n./!d",
    ]
    for text in (*known, *map(generate, range(SEEDS))):
        (context / ".dockerignore").write_text(text + search_all)
        done = subprocess.run(
            ["docker", "-H", engine.host, "build", context], check=False, capture_output=True
        )
        expected, engine.names = engine.names, None
        if expected is not None:
            parents = {str(parent) for name in expected for parent in Path(name).parents[:-1]}
            expected = sorted(parents.union(expected))
        (context / ".dockerignore").write_text(text)
        with pytest.raises(CommandError) if done.returncode else nullcontext():
            build(engine, context)
        assert engine.names == expected, text
        engine.names = None


@pytest.mark.docker_cli
@pytest.mark.parametrize("text", ["!", "[", "[]", "[a-]", "a\\", "[^]"])
def test_malformed_patterns_stop_both(engine: Recorder, context: Path, text: str) -> None:
    (context / ".dockerignore").write_text(f"x\n{text}")
    assert subprocess.run(["docker", "-H", engine.host, "build", context], check=False).returncode
    with pytest.raises(CommandError, match=r"line 2 of \.dockerignore"):
        build(engine, context)
    assert engine.names is None


@pytest.mark.parametrize(
    ("config", "registries"),
    [
        ({"credsStore": "nothere"}, []),
        ({"credHelpers": {"a.test": "nothere"}, "auths": {"b.test": {"auth": "dTpw"}}}, ["b.test"]),
        (
            {"auths": {"a.test": {"auth": "?"}, "docker.io": {"auth": "dTpw"}}},
            ["https://index.docker.io/v1/"],
        ),
        ({"credsStore": "test"}, ["c.test"]),
        ([], []),
    ],
)
def test_unreadable_credentials_do_not_stop_a_build(
    engine: Recorder, context: Path, monkeypatch: pytest.MonkeyPatch, config: Any, registries: list[str]
) -> None:
    helper = context.parent / "docker-credential-test"
    helper.write_text(
        """#!/bin/sh\n[ $1 = list ] && echo '{"c.test": "u"}' || echo '{"Username": "u", "Secret": "p"}'"""
    )
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", str(context.parent))
    (context.parent / "config.json").write_text(json.dumps(config))
    assert build(engine, context)
    assert engine.logins == {
        one: {"username": "u", "password": "p", "serveraddress": one} for one in registries
    }


def test_a_failure_names_buildkit(engine: Recorder, context: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(context))
    engine.answer = b'{"stream": " ---> 0123456789ab\\n"}\n{"errorDetail": {"message": "COPY failed"}}\n'
    with pytest.raises(CommandError, match=r"COPY failed\n.*BuildKit.* may be the cure: install .* buildx"):
        build(engine, context)
    assert engine.recorded["steps"] == ["0123456789ab"], "the daemon learns what a failed build has left"


def test_a_plain_engine_gets_no_record_of_the_build(engine: Recorder, context: Path) -> None:
    item = Build("i", str(context), str(context / "Dockerfile"))
    build_all(Client(engine.host), [item], quiet=True, record=False)
    assert (bool(engine.names), engine.recorded) == (True, None)
