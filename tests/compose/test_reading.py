"""Where Compose and `docker stack deploy` read a file differently, and what a deployed service keeps."""

import json
import os
from typing import Any

import pytest

from swarmpy.compose import ComposeError, Stack, convert, load, placeholders
from swarmpy.compose.reading import Reading
from swarmpy.model.dotted import dig
from swarmpy.model.labels.compose import DOCKER_READING_LABEL, LABEL
from swarmpy.plan.template import NodeContext, TemplateContext, expand_hostname
from tests.compose.samples import AS_DOCKER, container, service, stack_of, write

CONTAINER = "TaskTemplate.ContainerSpec"
PREVIOUS_RELEASE = Reading(keeps="everything")
SECRETS = "secrets: {k: {external: true}}\n"
TASK = TemplateContext("s", "web", "t", "web.7.t", "7", NodeContext("n", "one"), {"tier": "front"})


def read(base: str, override: str = "", reading: Reading | None = None) -> Stack:
    files = [write("a.yaml", service(base) + SECRETS), write("b.yaml", service(override))]
    return convert(load(files, environ={}, name="s", reading=reading), "s")


def running(stack: Stack, *labels: str) -> Reading:
    """The reading of a stack that runs these specs, with more labels."""
    deployed = {
        spec["Name"]: spec | {"Labels": spec["Labels"] | dict.fromkeys(labels, "true")}
        for spec in stack.services
    }
    return Reading(keeps="deployed", deployed=deployed)


def shown(stack: Stack, path: str) -> Any:
    value = dig(stack.services[0], path)
    if path.endswith("Ports"):
        return [(port["PublishedPort"], port["TargetPort"]) for port in value]
    if path.endswith("Secrets"):
        return [item["File"]["Name"] for item in value]
    if path.endswith("Networks"):
        return value[0]["Aliases"]
    return value


DIFFERENCES = [
    ("command: 'serve #ops'", "", f"{CONTAINER}.Args", ["serve", "#ops"], ["serve"]),
    (r"""command: say "a\nb" $$(c d)""", "", f"{CONTAINER}.Args", ["say", "a\nb", "$(c d)"], ["say", "anb", "$(c", "d)"]),
    ("entrypoint: []", "", f"{CONTAINER}.Command", [""], None),
    ("entrypoint: ''", "", f"{CONTAINER}.Command", [""], None),
    ("entrypoint: [a]", "entrypoint: []", f"{CONTAINER}.Command", [""], None),
    ("command: a", "command:", f"{CONTAINER}.Args", None, ["a"]),
    ("environment: ['A={{.}}']", "", f"{CONTAINER}.Env", ['A={{"{{"}}.}}'], ["A={{.}}"]),
    ("ports: ['80-81:8']", "", "EndpointSpec.Ports", [(80, 8)], [(80, 8), (81, 8)]),
    ("ports: ['80:8']", "ports: ['80:9']", "EndpointSpec.Ports", [(80, 8), (80, 9)], [(80, 9)]),
    ("secrets: [k]", "secrets: [{source: k, target: b}]", f"{CONTAINER}.Secrets", ["k", "b"], ["b"]),
    ("networks: {default: {aliases: [x]}}", "networks: {default: {aliases: [y]}}", "TaskTemplate.Networks", ["x", "y", "a"], ["y", "a"]),
    ("dns: [192.0.2.1]", "dns: [192.0.2.1]", f"{CONTAINER}.DNSConfig.Nameservers", ["192.0.2.1"], ["192.0.2.1"] * 2),
    ("env_file: [1.env, 2.env]", "env_file: [1.env]", f"{CONTAINER}.Env", ["A=2"], ["A=1"]),
    ("mem_reservation: 8m", "", "TaskTemplate.Resources.Reservations", None, {"MemoryBytes": 8 << 20}),
]  # fmt: skip


@pytest.mark.parametrize(("base", "override", "path", "as_compose", "as_docker"), DIFFERENCES)
def test_only_a_service_that_runs_with_dockers_reading_keeps_it(
    base: str, override: str, path: str, as_compose: Any, as_docker: Any
) -> None:
    write("1.env", "A=1")
    write("2.env", "A=2")
    new = read(base, override)
    assert (shown(new, path), new.warnings, new.optional["s_a"]["ReadAsCompose"]) == (as_compose, [], True)
    old = read(base, override, PREVIOUS_RELEASE)
    if "{{" in base:  # this release escapes it even during an upgrade
        container(old)["Env"] = as_docker
    assert shown(old, path) == as_docker
    for labels in ((), (LABEL, DOCKER_READING_LABEL)):
        kept = read(base, override, running(old, *labels))
        assert (kept.services, kept.optional["s_a"]["ReadAsCompose"]) == (old.services, False)
        assert ["--read-as-compose" in warning for warning in kept.warnings] == [True]
    for reading in (Reading(keeps="deployed"), running(old, LABEL), Reading(deployed=running(old).deployed)):
        assert read(base, override, reading).services == new.services


def test_a_changed_value_of_such_a_service_has_composes_reading() -> None:
    old = running(read("command: 'serve #ops'\nentrypoint: [a]", "", PREVIOUS_RELEASE))
    new = read("command: 'run #ops'\nentrypoint: []", "", old)
    assert (container(new)["Args"], container(new)["Command"]) == (["run", "#ops"], [""])
    assert (new.warnings, new.optional["s_a"]["ReadAsCompose"]) == ([], True)


@pytest.mark.parametrize("line", ["a && b", "a; b", "a | b", "a >b", "a <b", "a --password=x&y", "a 2>&1"])
@pytest.mark.parametrize("form", ["command: {}", "entrypoint: {}", "pre_stop: [{{command: {}}}]"])
def test_a_command_that_compose_would_cut_short_is_refused_unless_it_runs(form: str, line: str) -> None:
    body = form.format(json.dumps(line))
    with pytest.raises(ComposeError, match=r"^a\.yaml:4: services\.a\.\S+ Compose would drop `.`") as caught:
        read(body)
    assert "password" not in str(caught.value)
    old = read(body, "", PREVIOUS_RELEASE)
    assert read(body, "", running(old)).services == old.services
    with pytest.raises(ComposeError, match="Compose would drop"):
        read(body.replace('"a', '"c'), "", running(old))


@pytest.mark.parametrize(("line", "words"), [
    ("sh -c 'a && b'", ["sh", "-c", "a && b"]), ("a \\& b;", ["a", "&", "b"]), ("a &\n", ["a"]),
    ("a `b | c`", ["a", "`b | c`"]), ("--rule=Host(`a`)", ["--rule=Host(`a`)"]),
])  # fmt: skip
def test_a_command_that_loses_nothing_is_accepted(line: str, words: list[str]) -> None:
    assert container(read(f"command: {json.dumps(line)}"))["Args"] == words


def test_a_command_that_is_not_deployed_is_not_refused() -> None:
    assert container(read("command: a && b", "command: c"))["Args"] == ["c"]
    assert len(stack_of(service("") + "  b: {image: i, profiles: [p], command: a && b}").services) == 1


def test_extends_has_the_reading_of_the_service_that_extends() -> None:
    text = (
        "services:\n  a: {image: i, ports: ['80:8']}\n  b: {extends: a, ports: ['80:9']}\n  c: {extends: b}"
    )
    deployed = {"s_c": {"Labels": {}}}
    project = load(
        [write("a.yaml", text)], environ={}, name="s", reading=Reading(True, True, "deployed", deployed)
    )
    assert [len(one["ports"]) for one in project.model["services"].values()] == [1, 2, 1]


def test_empty_values_override_in_a_new_service_of_any_stack_but_variables_follow_the_stack() -> None:
    reading = Reading(env_files=False, variables=False, keeps="deployed")
    spec = container(read("tty: true\nenvironment: [A=1]", "tty: false\nenvironment: [A=]", reading))
    assert (spec.get("TTY"), spec["Env"]) == (None, ["A=1"])
    assert container(read("command: a", "command: '#b'", AS_DOCKER))["Args"] == ["a"]
    stack = read("tty: true", "tty: false", AS_DOCKER)
    assert container(stack)["TTY"] is True
    assert stack.warnings[0].startswith("b.yaml:4: the merging of services.a.tty is still read as by")


@pytest.mark.parametrize(("base", "override", "path", "as_compose", "as_docker"), [
    ("{name: x}", "{labels: [a=b]}", "Source", "x", "s_v"),
    ("{}", "{driver: local, driver_opts: {o: bind, device: ./d}}", "VolumeOptions.DriverConfig.Options.device", "{cwd}/d", "./d"),
])  # fmt: skip
def test_a_volume_has_the_reading_of_its_stack_even_without_services(
    base: str, override: str, path: str, as_compose: str, as_docker: str
) -> None:
    files = [
        write("a.yaml", service("volumes: [v:/v]") + f"volumes: {{v: {base}}}"),
        write("b.yaml", f"volumes: {{v: {override}}}"),
    ]
    for reading, expected in ((Reading(), as_compose), (Reading(keeps="deployed"), as_docker)):
        stack = convert(load(files, environ={}, name="s", reading=reading), "s")
        assert dig(container(stack)["Mounts"][0], path) == expected.format(cwd=os.getcwd())
        assert len(stack.warnings) == (not reading.is_complete)


def test_each_replica_takes_a_port_of_a_range() -> None:
    assert shown(read("ports: ['80-89:8']\nscale: 2"), "EndpointSpec.Ports") == [(80, 8), (81, 8)]
    assert "80-89" in load([write("a.yaml", service("ports: ['80-89:8']"))], environ={}).dump()


@pytest.mark.parametrize(("text", "expected"), [
    ("table {{ .Names }}\t{{.Status}}", None), ("{% if a %}{{ a | upper }}{% endif %}", None), ("{{", None),
    ("{{range .}}{{.Message}}{{end}}", None), ('{{ "a" }}', None), ('{"a":{{{b}}}}', None), ("{{ .a.Task }}", None),
    ("Host(`{{ normalize .Name }}.example.test`)", None), ("{{ .Node.Address }}", None),
    ("{{.Task.Slot}}", "7"), ("{{ .Node.Hostname }}-{{ .Names }}", "one-{{ .Names }}"), ("{{{.Task.Slot}}}", "{7}"),
    ('{{if eq .Task.Slot "7"}}a{{else}}b{{end}}', "a"), ('{{index .Service.Labels "tier"}}', "front"),
    ('{{"{{"}} .Names }}', "{{ .Names }}"), ("{{`{{.Names}}`}}", "{{.Names}}"),
])  # fmt: skip
def test_only_swarms_placeholders_are_expanded(text: str, expected: str | None) -> None:
    body = f"hostname: {json.dumps(text)}\nenvironment: {json.dumps({'A': text})}"
    spec = container(stack_of(service(body)))
    assert expand_hostname(spec["Hostname"], TASK) == (expected or text)
    assert spec["Env"] == [f"A={spec['Hostname']}"]


def test_a_misspelt_placeholder_is_reported() -> None:
    (warning,) = stack_of(service("hostname: '{{.Task.Slto}}'")).warnings
    assert "resembles a placeholder" in warning


def test_the_placeholders_are_those_that_a_node_knows() -> None:
    def names(fields: Any) -> Any:
        return (
            {key: names(fields[key]) for key in fields if key != "Labels"} if isinstance(fields, dict) else 0
        )

    assert names(placeholders.FIELDS) == names(TASK.fields())
