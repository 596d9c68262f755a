"""The table of Compose keys: it is complete, and each key does what its state says."""

import json
import os
from pathlib import Path

import pytest

from swarmpy.compose import ComposeError, convert, load
from swarmpy.compose.keys import TABLE
from tests import engines
from tests.compose.samples import container, service, stack_of, write

NAMED = {"services", "networks", "volumes", "secrets", "configs", "services.networks", "services.depends_on"}
NAMED |= {"services.ulimits", "services.build.ulimits"}
MAPPINGS = ("build", "deploy", "placement", "resources", "limits", "reservations", "restart_policy", "ipam")
MAPPINGS += ("update_config", "rollback_config", "extends", "healthcheck", "logging", "external")
MAPPINGS += ("bind", "volume", "tmpfs", "discrete_resource_spec")


def schemas():
    """Yield the schema that is built into Compose, and the file that $COMPOSE_SPEC names."""
    program = (
        engines.CACHE / engines.DEBIAN_13 / "usr/libexec/docker/cli-plugins/docker-compose"
    ).read_bytes()
    start = program.rindex(b"{", 0, program.index(b'"$id": "compose_spec.json"'))
    yield json.JSONDecoder().raw_decode(program[start : start + 500_000].decode(errors="replace"))[0]
    if path := os.environ.get("COMPOSE_SPEC"):
        yield json.loads(Path(path).read_text())


def without_state(schema, node, section=""):
    """Yield the keys at and below a node of the schema that the table lacks."""
    if reference := node.get("$ref"):
        _, group, name = reference.split("/")
        node = schema[group][name]
    alternatives = [one for key in ("oneOf", "anyOf", "allOf") for one in node.get(key, ())]
    for inner in (*alternatives, *node.get("patternProperties", {}).values(), node.get("items")):
        if inner:
            yield from without_state(schema, inner, section)
    for name, inner in node.get("properties", {}).items():
        path = f"{section}.{name}".lstrip(".")
        if name not in TABLE.get(section, ()):
            yield path
        elif TABLE[section][name].state == "applied":
            yield from without_state(schema, inner, path)


@pytest.mark.debian13
def test_every_key_of_the_specification_has_a_state(monkeypatch):
    for schema in schemas():
        assert list(without_state(schema, schema)) == []
    monkeypatch.delitem(TABLE["services.volumes.tmpfs"], "mode")
    assert "services.volumes.tmpfs.mode" in without_state(schema, schema)


def outcome(section, body):
    """Return what a user reads about a file whose `section` has this body."""
    parts = section.split(".") if section else []
    while parts:
        if ".".join(parts) in NAMED:
            body = {"default" if parts[-1] == "networks" else "a": body}
        elif parts[-1] not in MAPPINGS:
            body = [body]
        if parts[1:] == ["volumes"]:
            body[0] |= {"type": "bind" if "bind" in body[0] else "volume", "target": "/a"}
        body = {parts.pop(): body}
    body.setdefault("services", {}).setdefault("a", {}).setdefault("image", "i")
    warnings = []
    try:
        project = load([write("compose.json", json.dumps(body))], environ={})
        warnings = project.warnings
        return convert(project, "s").warnings
    except ComposeError as error:
        return [*warnings, str(error)]


@pytest.mark.parametrize("section", TABLE)
def test_the_loader_knows_the_keys_of_the_table_and_no_other(section):
    assert "unknown key" not in str(
        outcome(section, dict.fromkeys(TABLE[section].keys() - {"services", "image"}))
    )
    assert 'unknown key "novel"' in str(outcome(section, {"novel": 1}))


REQUIRED = {"services.ports": {"target": 80}, "services.build.secrets": {"source": "a"}}
VALUES = {"external_links": ["a:b"], "credential_spec": {"file": "f"}}


@pytest.mark.parametrize(
    ("section", "name"),
    [(section, name) for section in TABLE for name, key in TABLE[section].items() if key.state != "applied"],
)
def test_a_key_that_is_not_applied_is_named_unless_it_has_no_meaning(section, name):
    state = TABLE[section][name].state
    said = outcome(section, REQUIRED.get(section, {}) | {name: VALUES.get(name, "7")})
    if state == "local":
        assert said == []
    else:
        verdict = "is ignored" if state == "skipped" else "is not supported"
        assert any(f"{name} {verdict}" in text for text in said), said


@pytest.mark.parametrize(
    "body", ["network_mode: service:b", "pid: container:b", "ipc: service:b", "use_api_socket: true"]
)
def test_a_refused_key_counts_only_in_a_selected_service(body):
    with pytest.raises(
        ComposeError, match=r"compose.yaml:4: services\.a\.\w+ .*(is not supported|names no service)"
    ):
        stack_of(service(body))
    assert stack_of(service(f"{body}\nprofiles: [local]") + "  b: {image: i}").warnings == []


def test_fixed_addresses_become_options_and_are_reserved_in_their_network():
    text = service(
        "networks: {n: {ipv4_address: 172.20.0.2, ipv6_address: 'FD00::2'}, m: {ipv4_address: ''}}"
    )
    text += "  b: {image: i, profiles: [later], networks: {n: {ipv4_address: 172.20.0.3}}}\n"
    stack = stack_of(text + "networks: {n: {}, m: {}}")
    m, n = stack.services[0]["TaskTemplate"]["Networks"]
    assert n["DriverOpts"] == {"io.swarmpy.ipv4-address": "172.20.0.2", "io.swarmpy.ipv6-address": "FD00::2"}
    assert ("DriverOpts" in m, stack.warnings) == (False, [])
    reserved = [one["Labels"].get("io.swarmpy.reserved-addresses") for one in stack.networks]
    assert reserved == [None, "172.20.0.2,172.20.0.3,fd00::2"]


def test_a_fixed_address_on_a_lan_is_refused():
    text = service("networks: {n: {ipv4_address: 192.168.1.2}}") + "networks: {n: {driver: macvlan}}"
    with pytest.raises(ComposeError, match="not supported with the driver macvlan"):
        stack_of(text)


RESERVED = "deploy: {resources: {reservations: {devices: [%s]}}}"


@pytest.mark.parametrize(
    ("body", "label", "value"),
    [
        ("pid: host", "pid", "host"),
        ("userns_mode: host", "userns-mode", "host"),
        ("cgroup: private", "cgroup", "private"),
        ("cpu_shares: 90", "cpu-shares", "90"),
        ("gpus: all", "devices", "nvidia.com/gpu=all"),
        ("gpus: [{device_ids: ['3']}]", "devices", "nvidia.com/gpu=3"),
        (RESERVED % "{capabilities: [gpu]}", "devices", "nvidia.com/gpu=all"),
        (RESERVED % "{driver: nvidia, count: 2}", "devices", "nvidia.com/gpu=0,nvidia.com/gpu=1"),
        (
            "post_start: [{command: a 'b $$c', user: root, environment: [A=1, B]}]",
            "post-start",
            '[{"command":["a","b $c"],"environment":{"A":"1"},"user":"root"}]',
        ),
    ],
)
def test_keys_that_become_labels_also_survive_stack_config(body, label, value):
    dumped = load([write("compose.yaml", service(body))], environ={}).dump()
    for stack in map(stack_of, (service(body), dumped)):
        assert (container(stack)["Labels"][f"io.swarmpy.{label}"], stack.warnings) == (value, [])


@pytest.mark.parametrize("hook", ["{user: a}", "{command: []}", "{command: a, working_dir: b}"])
def test_an_invalid_hook_is_refused_with_its_line(hook):
    with pytest.raises(ComposeError, match=r"compose.yaml:4: .*pre_stop"):
        stack_of(service(f"pre_stop: [{hook}]"))


def test_the_hosts_network_wins_over_ports_as_in_compose():
    stack = stack_of(service("network_mode: host\nports: ['80:80']"))
    [spec] = stack.services
    assert (spec["TaskTemplate"]["Networks"], spec["EndpointSpec"]) == ([{"Target": "host"}], {})
    assert "ports is ignored" in stack.warnings[0]


def test_a_service_can_do_without_its_name_on_a_network():
    [spec] = stack_of(service("networks: {default: {use_service_name_alias: false}}")).services
    assert spec["TaskTemplate"]["Networks"] == [{"Target": "s_default"}]
