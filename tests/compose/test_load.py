"""Loading: interpolation, env files, merging, `include`, `extends`, profiles and limits."""

import io
import os
import sys

import pytest

from swarmpy.compose import ComposeError, convert, load
from swarmpy.compose.context import MAX_FILE_BYTES, Context
from swarmpy.compose.envfile import read_dotenv
from swarmpy.compose.interpolation import interpolate
from tests.compose.samples import AS_DOCKER, container, service, stack_of, write


@pytest.mark.parametrize(("text", "expected"), [
    ("$V ${V}x", "v vx"), ("a$$V", "a$V"), ("a$ $1", "a$ $1"), ("${E:-d}|${E-d}|${U-d}", "d||d"),
    ("${V:?a-b}", "v"), ("${E?x}", ""), ("${V:+a}|${E:+a}|${E+a}|${U+a}", "a||a|"), ("${U:-${U:-${V}}}", "v"),
    ("${V:-${U:?unused}$U}", "v"), ("${U:-{{.Node.ID}}}}", "{{.Node.ID}}}"), ("$D", "$V"),
])  # fmt: skip
def test_interpolation(text: str, expected: str) -> None:
    context = Context({"V": "v", "E": "", "D": "$V"})
    assert interpolate(text, "f:1", context) == expected
    assert not context.warnings


@pytest.mark.parametrize(
    "text", ["${U:?why}", "${U?}", "${", "${}", "${V:1}", "${V:-a", "${V:-" * 40 + "}" * 40]
)
def test_interpolation_errors(text: str) -> None:
    with pytest.raises(ComposeError, match=r"^f:1: "):
        interpolate(text, "f:1", Context({"V": "v"}))


def test_an_unset_variable_warns() -> None:
    assert stack_of(service("user: $U")).warnings == [
        "compose.yaml:4: variable U is not set; using an empty string"
    ]


def test_skipping_interpolation_keeps_variables() -> None:
    name = write("compose.yaml", service("ports: ['${P:-80}:80']\nuser: a$$b\ndeploy: {replicas: $N}"))
    project = load([name], environ={}, interpolate=False)
    stack = stack_of(project.dump(), N="3")
    assert (stack.services[0]["Mode"], container(stack)["User"]) == ({"Replicated": {"Replicas": 3}}, "a$b")
    with pytest.raises(ComposeError, match="load with interpolation"):
        convert(project, "s")


def test_dotenv_syntax() -> None:
    text = "# c\nexport A=1\nB = two # c\nC='$A'\nD=\"$A\\n\\$A\nz\" # c\nE: ${B}\nV\nU\nF=\nG=a#b"
    assert read_dotenv(text, "f", Context({"V": "v"})) == {
        "A": "1", "B": "two", "C": "$A", "D": "1\n$A\nz", "E": "two", "V": "v", "F": "", "G": "a#b",
    }  # fmt: skip


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_env_file_line_ends(newline: str) -> None:
    write("a.env", f"A=1{newline}B=2{newline}")
    assert container(stack_of(service("env_file: a.env")))["Env"] == ["A=1", "B=2"]


def test_variable_precedence() -> None:
    name = write("app/compose.yaml", service("user: $A-$B\nenvironment: [B]"))
    write("app/.env", "\ufeffA=dot\r\nB=dot\r\n")
    spec = container(convert(load([name], environ={"A": "shell"}), "s"))
    assert (spec["User"], spec["Env"]) == ("shell-dot", ["B=dot"])
    project = load([name], environ={}, env_files=[write("other.env", "B=other")])
    assert container(convert(project, "s"))["User"] == "-other"


def test_a_short_env_file_in_dockers_reading() -> None:
    write("a.env", 'A=plain\nB="canary" # c\nC=file\n')
    name = write("compose.yaml", service("env_file: a.env\nenvironment: [C=inline]"))
    stack = convert(load([name], environ={}, reading=AS_DOCKER), "s")
    assert container(stack)["Env"] == ["A=plain", 'B="canary" # c', "C=inline"]
    (warning,) = stack.warnings
    assert warning.startswith("a.env:2: ")
    assert "canary" not in warning


@pytest.mark.parametrize(("form", "text", "expected"), [
    ("a.env", 'export A="q"', "A=q"), ("[{path: a.env}, {path: none, required: false}]", 'A="q"', "A=q"),
    ("[{path: a.env, format: raw}]", 'A="q"', 'A="q"'),
])  # fmt: skip
def test_other_env_file_forms(form: str, text: str, expected: str) -> None:
    write("a.env", text)
    name = write("compose.yaml", service(f"env_file: {form}"))
    stack = convert(load([name], environ={}, reading=AS_DOCKER), "s")
    assert (container(stack)["Env"], stack.warnings) == ([expected], [])


def test_default_file_and_standard_input(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ComposeError, match="no Compose file"):
        load([], environ={})
    write("docker-compose.yml", "name: found\n" + service(""))
    assert load([], environ={}).name == "found"
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(service("cpuset: 1").encode())))
    assert load(["-"], environ={}).warnings[0].startswith("<stdin>:4: ")


def test_merging() -> None:
    base = service(
        "ports: ['53:53', '53:53/udp', 1]\nhealthcheck: {test: a}\ndns: [a]\ncap_add: [a]\ntty: true\nenvironment: [A=1, B=2]"
    )
    override = service(
        "ports: ['53:54', 2]\nhealthcheck: {test: b}\ndns: !reset []\ncap_add: !override [b]\ntty: !override false\nenvironment: {A: !reset null}"
    )
    stack = convert(load([write("a.yaml", base), write("b.yaml", override)], environ={}), "s")
    ports = [(port["TargetPort"], port["Protocol"]) for port in stack.services[0]["EndpointSpec"]["Ports"]]
    assert ports == [(1, "tcp"), (2, "tcp"), (53, "tcp"), (53, "udp"), (54, "tcp")]
    spec = container(stack)
    assert (spec["Healthcheck"], spec["CapabilityAdd"], spec["Env"]) == (
        {"Test": ["CMD-SHELL", "b"]},
        ["CAP_B"],
        ["B=2"],
    )
    assert not {"DNSConfig", "TTY"} & spec.keys()


def test_extends_resolves_paths_beside_the_extended_file() -> None:
    write(
        "lib/base.yaml",
        "services:\n  root: {image: i, tty: true, volumes: ['./d:/d']}\n  mid: {extends: root, user: u}",
    )
    spec = container(stack_of("services:\n  a: {extends: {file: lib/base.yaml, service: mid}, tty: false}"))
    assert (spec["User"], spec["Mounts"][0]["Source"], spec.get("TTY")) == (
        "u",
        os.path.abspath("lib/d"),
        None,
    )


def test_include_has_its_own_directory_and_variables() -> None:
    write("db/.env", "TAG=16\nX=x")
    write("db/db.env", "Y=$X")
    write(
        "db/compose.yaml", "services:\n  db: {image: 'pg:$TAG', environment: [X], env_file: [{path: db.env}]}"
    )
    spec = container(stack_of(service("") + "include: [db/compose.yaml]"), 1)
    assert (spec["Image"], spec["Env"]) == ("pg:16", ["X=x", "Y=x"])
    write("other.yaml", "services:\n  db: {image: other}")
    with pytest.raises(ComposeError, match=r"services\.db is also defined at db/compose\.yaml:2"):
        stack_of("include: [db/compose.yaml, other.yaml]")


def test_profiles() -> None:
    name = write(
        "compose.yaml", service("") + "  b: {image: i, profiles: [p]}\n  c: {profiles: [q], env_file: none}"
    )
    assert list(load([name], environ={}).model["services"]) == ["a"]
    assert list(load([name], environ={}, profiles=["p"]).model["services"]) == ["a", "b"]
    assert list(load([name], environ={"COMPOSE_PROFILES": "x,p"}).model["services"]) == ["a", "b"]


ALIASES = "x-0: &a0 [x]\n" + "".join(f"x-{n}: &a{n} [*a{n - 1}, *a{n - 1}]\n" for n in range(1, 50))
EXTENDS = "services:\n" + "".join(f"  s{n}: {{extends: s{n + 1}}}\n" for n in range(30))
REFUSED = {
    "no services": "",
    "`include` forms a cycle": "include: [compose.yaml]",
    "`extends` forms a cycle": "services: {a: {extends: b}, b: {extends: a}}",
    "`extends` is nested more than 16": EXTENDS,
    "more than 200,000 values": ALIASES,
    "more than 64 levels": "[" * 100_000,
    "larger than 2 MiB": "#" * (MAX_FILE_BYTES + 1),
}


@pytest.mark.parametrize("expected", REFUSED)
def test_limits_and_cycles(expected: str) -> None:
    with pytest.raises(ComposeError, match=rf"^compose\.yaml:\d+: .*{expected}"):
        stack_of(REFUSED[expected])


def test_variable_growth_is_limited() -> None:
    write(".env", "A=xxxxxxxx\n" + "A=$A$A\n" * 60)
    with pytest.raises(ComposeError, match=r"^\.env:\d+: .*16 MiB"):
        stack_of(service(""))


def test_include_depth_is_limited() -> None:
    for number in range(20):
        write(f"{number}.yaml", f"include: [{number + 1}.yaml]")
    with pytest.raises(ComposeError, match="`include` is nested more than 16"):
        load(["0.yaml"], environ={})
