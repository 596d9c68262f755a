"""Keys and values whose intent is met produce no warning."""

import pytest

from swarmpy.compose import convert, load
from tests.compose.samples import container, service, stack_of, write


@pytest.mark.parametrize(
    "body",
    [
        "expose: [80, 53/udp]",
        "container_name: shop-a",
        "platform: linux/amd64",
        "depends_on: {absent: {required: false}}",
        "external_links: [proxy]",
        "pull_policy: always",
        "network_mode: bridge",
        "develop: {watch: [{path: ., action: rebuild}]}",
        "ports: [{target: 80, name: web, app_protocol: http}]",
        "volumes: ['/a:/a:ro,cached']",
        "restart: unless-stopped\ndeploy: {restart_policy: {delay: 1s}}",
        "oom_kill_disable: false\nvolumes_from: []\nuserns_mode: ''",
    ],
)
def test_no_warning(body):
    assert stack_of(service(body)).warnings == []


@pytest.mark.parametrize(
    "body",
    [
        "depends_on: 5",
        "links: {a: b}",
        "expose: [[80]]",
        "platform: [a]",
        "container_name: ${U:?}",
        "links: ['']",
    ],
)
def test_a_value_that_was_never_read_is_still_no_error(body):
    (warning,) = stack_of(service(body)).warnings
    assert warning.startswith("compose.yaml:4: ")


def test_an_invalid_tmpfs_option_is_left_out():
    stack = stack_of(service("tmpfs: ['/tmp:size=1024M^,noexec']"))
    assert container(stack)["Mounts"][0]["TmpfsOptions"] == {"Options": [["noexec"]]}
    (warning,) = stack.warnings
    assert warning.startswith('compose.yaml:4: option "size=1024M^" in services.a.tmpfs[0] is ignored')


def test_both_forms_of_depends_on_merge_and_survive_stack_config():
    base = write(
        "base.yaml", service("depends_on: [b, c]\nlinks: [b:x]") + "  b: {image: i}\n  c: {image: i}"
    )
    override = write("override.yaml", "services: {a: {depends_on: {c: {condition: service_healthy}}}}")
    for files, first, label in (([base], ["s_b", "s_c"], None), ([base, override], ["s_b"], "s_c:healthy")):
        project = load(files, environ={})
        stack, again = (
            convert(project, "s"),
            convert(load([write("all.yaml", project.dump())], environ={}), "s"),
        )
        assert stack.optional["s_a"] == {
            "StartAfter": first,
            "MayComplete": True,
            "RestartInPlace": True,
            "ReadAsCompose": True,
        }
        assert stack.services[0]["Labels"].get("io.swarmpy.depends-on") == label
        assert (again.services, again.optional) == (stack.services, stack.optional)


@pytest.mark.parametrize("written", ["always", "unless-stopped", "no", "'no'"])
def test_a_restart_condition_may_be_written_like_restart(written):
    stack = stack_of(service(f"restart: {written}\ndeploy: {{restart_policy: {{condition: {written}}}}}"))
    policy = stack.services[0]["TaskTemplate"]["RestartPolicy"]
    assert (policy, stack.warnings) == ({"Condition": "none" if "no" in written else "any"}, [])
