"""Files that were written for `docker compose`, and their deployment over a stack of `docker stack deploy`."""

import base64
import json
import os
from typing import Any

import pytest
from msgspec.structs import replace

from swarmpy.compose import ComposeError, Stack, convert, explain_updates, load
from swarmpy.model.commands import CreateService
from swarmpy.model.dotted import dig
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.state.changes import Put
from tests.compose.samples import AS_DOCKER, bodies, container, service, stack_of, write
from tests.plan.harness import PlanHarness

CONTAINER = "TaskTemplate.ContainerSpec"
AWAITED = "  b: {image: i, depends_on: {a: {condition: service_completed_successfully}}}\n"


def named_stack(*texts: str, **environ: str) -> Stack:
    files = [write(f"{number}.yaml", text) for number, text in enumerate(texts)]
    return convert(load(files, environ=environ, name="shop"), "shop")


def stored(stack: Stack) -> dict[str, Any]:
    """The first service's spec as a cluster returns it, by name."""
    stage = PlanHarness()
    stage.put(Put(replace(stage.state.cluster, feature_level=FEATURE_LEVEL)))
    stage.create_network("shop_default")
    stage.put(
        *admit(stage.now, stage.state, CreateService(id="a", spec=json.dumps(stack.services[0])), {})[0]
    )
    return {"shop_a": json.loads(stage.state.services["a"].spec)}


@pytest.mark.parametrize(("kept", "key", "path", "expected"), [
    ("", 'restart: "no"', "TaskTemplate.RestartPolicy", {"Condition": "none"}),
    ("", "tmpfs: /tmp", f"{CONTAINER}.Mounts", [{"Type": "tmpfs", "Target": "/tmp"}]),
    ("", "tmpfs: ['/a:ro,size=1m,mode=1777,exec,uid=7']", f"{CONTAINER}.Mounts", [{"Type": "tmpfs", "Target": "/a",
        "ReadOnly": True, "TmpfsOptions": {"SizeBytes": 1 << 20, "Mode": 0o1777, "Options": [["exec"], ["uid", "7"]]}}]),
    ("dns: 192.0.2.1", "dns_opt: [ndots:2]", f"{CONTAINER}.DNSConfig", {"Nameservers": ["192.0.2.1"], "Options": ["ndots:2"]}),
    ("", "group_add: [audio, 44]", f"{CONTAINER}.Groups", ["audio", "44"]),
    ("", "security_opt: ['no-new-privileges:true']", f"{CONTAINER}.Privileges.NoNewPrivileges", True),
    ("", "security_opt: ['label:level:s0:c1', 'label=disable']", f"{CONTAINER}.Privileges.SELinuxContext", {"Level": "s0:c1", "Disable": True}),
    ("", "security_opt: [apparmor=unconfined]", f"{CONTAINER}.Privileges.AppArmor", {"Mode": "disabled"}),
    ("", "security_opt: ['seccomp:p.json']", f"{CONTAINER}.Privileges.Seccomp", {"Mode": "custom", "Profile": base64.b64encode(b'{"a":1}').decode()}),
    ("mem_limit: 8m", "memswap_limit: 12m", "TaskTemplate.Resources.SwapBytes", 4 << 20),
    ("", "memswap_limit: -1", "TaskTemplate.Resources.SwapBytes", -1),
    ("", "mem_swappiness: 10", "TaskTemplate.Resources.MemorySwappiness", 10),
    ("", "cpu_quota: 50000", "TaskTemplate.Resources.Limits.NanoCPUs", 500_000_000),
    ("", "network_mode: host", "TaskTemplate.Networks", [{"Target": "host"}]),
    ("", "network_mode: none", "TaskTemplate.Networks", [{"Target": "none"}]),
    ("", "scale: 3", "Mode", {"Replicated": {"Replicas": 3}}),
    ("labels: [b=own]", "label_file: labels", f"{CONTAINER}.Labels", {"a": "1", "b": "own", "com.docker.stack.namespace": "shop"}),
])  # fmt: skip
def test_a_key_is_applied_and_explained_once(kept: str, key: str, path: str, expected: Any) -> None:
    write("p.json", '{"a": 1}')
    write("labels", "a=1\nb=file")
    earlier, stack = named_stack(service(kept)), named_stack(service(f"{key}\n{kept}"))
    assert (dig(stack.services[0], path), stack.warnings) == (expected, [])
    (note,) = explain_updates(stack, "shop", stored(earlier))
    assert note.startswith(f"0.yaml:4: service shop_a is updated to apply `{key.partition(':')[0]}`")
    assert not list(explain_updates(stack, "shop", stored(stack)))
    assert bodies(named_stack(load(["0.yaml"], environ={}).dump())) == bodies(stack)


@pytest.mark.parametrize(("kept", "key"), [
    ("", "tmpfs: {a: b}"), ("", "tmpfs: ['${U:?}']"), ("volumes: [/tmp]", "tmpfs: /tmp/"), ("", "group_add: ['']"),
    ("", "security_opt: [apparmor=mine]"), ("", "security_opt: [seccomp=missing]"), ("", "label_file: missing"),
    ("", "memswap_limit: 1g"), ("cpus: 1", "cpu_quota: 5000"), ("", "scale: many"), ("deploy: {replicas: 1}", "scale: 2"),
    ("deploy: {mode: global}", "scale: 2"), ("networks: [default]", "network_mode: host"),
    ("deploy: {restart_policy: {delay: 1s}}", "restart: 'no'"),
])  # fmt: skip
def test_a_key_that_cannot_be_applied_is_still_only_a_warning(kept: str, key: str) -> None:
    stack = stack_of(service(f"{key}\n{kept}"))
    assert bodies(stack) == bodies(stack_of(service(kept)))
    (warning,) = stack.warnings
    assert warning.startswith(f"compose.yaml:4: services.a.{key.partition(':')[0]}")


def test_network_and_bind_settings() -> None:
    pool = "{subnet: 10.9.0.0/24, gateway: 10.9.0.9, ip_range: 10.9.0.0/25, aux_addresses: {r: 10.9.0.2}}"
    stack = stack_of(
        service("volumes: [{type: bind, source: /a, target: /a, bind: {recursive: disabled}}]")
        + f"networks: {{default: {{enable_ipv6: true, ipam: {{config: [{pool}]}}}}}}"
    )
    stage, (network,) = PlanHarness(), stack.networks
    key = stage.create_network(network.pop("Name"), **network)
    first, second = stage.state.networks[key].subnets
    assert (first.gateway, first.ip_range, ":" in second.subnet) == ("10.9.0.9", "10.9.0.0/25", True)
    assert container(stack)["Mounts"][0]["BindOptions"] == {"NonRecursive": True}


@pytest.mark.parametrize(("body", "mode", "policy"), [
    ("", "ReplicatedJob", {"Condition": "none"}),
    ("restart: 'no'\ndeploy: {update_config: {delay: 1s}}", "ReplicatedJob", {"Condition": "none"}),
    ("restart: on-failure:2\ndeploy: {mode: global}", "GlobalJob", {"Condition": "on-failure", "MaxAttempts": 2}),
    ("deploy: {mode: replicated-job}", "ReplicatedJob", None),
])  # fmt: skip
def test_an_awaited_service_is_a_job(body: str, mode: str, policy: Any) -> None:
    spec = stored(named_stack(service(body) + AWAITED))["shop_a"]
    assert (list(spec["Mode"]), spec["TaskTemplate"].get("RestartPolicy")) == ([mode], policy)


@pytest.mark.parametrize(("body", "action"), [
    ("", "continue"), ("scale: 2", None), ("deploy: {mode: global}", None), ("deploy: {update_config: {}}", None),
])  # fmt: skip
def test_the_exit_of_a_one_off_service_does_not_pause_its_update(body: str, action: str | None) -> None:
    assert (
        dig(stack_of(service(f"restart: 'no'\n{body}")).services[0], "UpdateConfig.FailureAction") == action
    )


def test_a_service_that_only_an_inactive_profile_awaits_keeps_its_mode() -> None:
    stack = stack_of(service("") + AWAITED.replace("image: i", "image: i, profiles: [p]"))
    assert stack.services[0]["Mode"] == {"Replicated": {}}


@pytest.mark.parametrize(("text", "environ", "value"), [
    ("$COMPOSE_PROJECT_NAME", {}, "shop"), ("${COMPOSE_PROJECT_NAME:?}", {}, "shop"),
    ("${COMPOSE_PROJECT_NAME:-own}", {}, "shop"), ("$COMPOSE_PROJECT_NAME", {"COMPOSE_PROJECT_NAME": "own"}, "own"),
])  # fmt: skip
def test_the_project_name(text: str, environ: dict[str, str], value: str) -> None:
    stack = named_stack(service(f"user: {text}"), **environ)
    assert (container(stack)["User"], stack.warnings) == (value, [])


def test_the_project_name_keeps_its_default_in_dockers_reading() -> None:
    name = write("compose.yaml", service("user: ${COMPOSE_PROJECT_NAME:-own}"))
    project = load([name], environ={}, name="shop", reading=AS_DOCKER)
    assert (project.model["services"]["a"]["user"], len(project.warnings)) == ("own", 1)


@pytest.mark.parametrize(("head", "name"), [("", "myapp"), ("name: other\n", "other")])
def test_the_project_name_without_a_stack(head: str, name: str) -> None:
    path = write("My App/compose.yaml", head + service("user: $COMPOSE_PROJECT_NAME"))
    assert load([path], environ={}).model["services"]["a"]["user"] == name


def test_the_project_name_explains_an_update_and_never_moves_data() -> None:
    def redeploy(body: str, **environ: str) -> list[str]:
        deployed = stored(named_stack(service(body), COMPOSE_PROJECT_NAME=""))
        return list(explain_updates(named_stack(service(body), **environ), "shop", deployed))

    (note,) = redeploy("environment: [NET=$COMPOSE_PROJECT_NAME-x]")
    assert "COMPOSE_PROJECT_NAME is now the stack's name" in note
    mount = "volumes: [/srv/$COMPOSE_PROJECT_NAME/db:/db]"
    with pytest.raises(ComposeError, match='would mount "/srv/shop/db" in place of "/srv//db"'):
        redeploy(mount)
    assert redeploy(mount, COMPOSE_PROJECT_NAME="") == redeploy(mount, COMPOSE_PROJECT_NAME="shop") == []


def test_an_env_file_uses_the_variables_of_earlier_ones() -> None:
    write("a.env", "A=1")
    write("b.env", "B=$A")
    assert container(stack_of(service("env_file: [{path: a.env}, {path: b.env}]")))["Env"] == ["A=1", "B=1"]


def test_a_file_overrides_and_extends_what_it_includes() -> None:
    write("lib/c.yaml", service("tty: true\nvolumes: [./x:/x, v:/v]") + "volumes: {v: {name: kept}}")
    own = "include: [lib/c.yaml]\nservices: {a: {tty: false}, b: {extends: a}}\nvolumes: {v: {labels: [k=v]}}"
    stack = stack_of(own)
    assert container(stack) == container(stack, 1)
    bind, volume = container(stack)["Mounts"]
    assert (bind["Source"], volume["Source"]) == (os.path.abspath("lib/x"), "kept")
    assert ("TTY" in container(stack), volume["VolumeOptions"]["Labels"]["k"]) == (False, "v")


@pytest.mark.parametrize("source", ["file: missing", "file: empty", "environment: UNSET"])
def test_only_a_selected_service_needs_its_secret(source: str) -> None:
    write("empty", "")
    text = service("") + f"  b: {{image: i, profiles: [p], secrets: [x]}}\nsecrets: {{x: {{{source}}}}}"
    assert stack_of(text).secrets == []
    with pytest.raises(ComposeError, match=r"^compose\.yaml:6: "):
        stack_of(text, COMPOSE_PROFILES="p")


def test_an_inherited_health_check_can_be_disabled() -> None:
    stack = named_stack(service("healthcheck: {test: x}"), service("healthcheck: {disable: true}"))
    assert container(stack)["Healthcheck"] == {"Test": ["NONE"]}


def test_repeated_mounts_and_ports_count_once() -> None:
    stack = stack_of(service("volumes: [/a:/x, /b:/x/]\nports: ['80:80', '80:80']"))
    assert [mount["Source"] for mount in container(stack)["Mounts"]] == ["/b"]
    assert len(stack.services[0]["EndpointSpec"]["Ports"]) == 1
