"""The files and the API socket that the agent gives a task."""

import pytest

from swarmpy.model.messages import Payload
from swarmpy.model.specs import ContainerSpec, convert_spec
from swarmpy.plan.agent.tasks.mounts import MountSources, TaskFile, build_mounts, with_mounts
from swarmpy.plan.template import NodeContext, TemplateContext

CONTEXT = TemplateContext("id", "web", "task", "web.1.task", "1", NodeContext("n", "host"))
FILES = {
    "Env": ["A=b"],
    "Secrets": [{"SecretID": "s", "SecretName": "key", "File": {"Name": "pw", "UID": "7", "Mode": 0o400}}],
    "Configs": [{"ConfigID": "c", "ConfigName": "conf", "File": {"Name": "etc/app"}}],
}


def files(secret=b"hunter2\xff", config=b"plain", templated="c"):
    payloads = {
        key: Payload(id=key, data=data, templated=key == templated)
        for key, data in (("s", secret), ("c", config))
    }
    return build_mounts(convert_spec(ContainerSpec, FILES), CONTEXT, payloads).files


def test_templates_read_task_env_and_other_files():
    assert files(config=b'{{.Node.Hostname}} {{env "A"}} {{secret "pw"}}') == (
        TaskFile("/run/secrets/pw", b"hunter2\xff", 7, 0, 0o400),
        TaskFile("/etc/app", b"host b hunter2\xff", 0, 0, 0o444),
    )


@pytest.mark.parametrize(
    ("given", "message"),
    [
        (
            {"config": b'\n{{secret "key"}}'},
            "config conf, line 2: the service has no secret with the target 'key'",
        ),
        ({"secret": b"hunter2 {{hunter2}}", "templated": "s"}, "secret key, line 1: invalid template"),
        ({"secret": b"hunter2 {{", "templated": "s"}, "secret key, line 1: invalid template"),
        ({"secret": b"x" * 500_000, "config": b'{{secret "pw"}}' * 50}, "larger than"),
        ({"config": b'{{secret (secret "pw")}}'}, "no secret with that target"),
        ({"config": b'{{(secret "pw").A}}'}, "field A in type string"),
        ({"config": b'{{range secret "pw"}}{{end}}'}, "iterate over type string"),
        ({"config": b'{{eq (secret "pw") 1}}'}, "string and number"),
        ({"config": b'{{printf (secret "pw") 1}}'}, "fewer verbs"),
        ({"config": b'{{slice (secret "pw") 99}}'}, "out of range"),
        ({"secret": None}, "secret key was removed"),
    ],
)
def test_error_names_file_and_hides_secrets(given, message):
    with pytest.raises(ValueError, match=message) as raised:
        files(**given)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    ("listening", "source"),
    [
        ("/run/swarmpy/swarmpy.sock", "/run/swarmpy/swarmpy.sock"),
        ("/run/swarmpy/swarmpy.sock", "/var/run/swarmpy//swarmpy.sock"),
        ("/var/run/s.sock", "/run/s.sock"),
        ("/srv/api.sock", "/srv/./api.sock"),
    ],
)
@pytest.mark.parametrize("label", ["cluster", "read-only", "engine"])
def test_the_daemons_socket_is_redirected_whatever_the_label(listening, source, label):
    sources = [source, "/run/docker.sock", "/run/swarmpy", "/other/swarmpy.sock"]
    binds = [{"Type": "bind", "Source": one, "Target": f"/{index}"} for index, one in enumerate(sources)]
    spec = convert_spec(ContainerSpec, {"Mounts": binds, "Labels": {"io.swarmpy.docker-socket": label}})
    mounts = build_mounts(spec, CONTEXT, {}, [listening])
    created = with_mounts({"HostConfig": {"Mounts": binds}}, mounts, MountSources(api="/api", daemon="/ours"))
    docker = sources[1] if label == "engine" else "/api"
    assert [item["Source"] for item in created["HostConfig"]["Mounts"]] == ["/ours", docker, *sources[2:]]


@pytest.mark.parametrize("source", ["/var/run/docker.sock", "/run/docker.sock", "//run/./docker.sock"])
def test_docker_socket_is_redirected_unless_label_opts_out(source):
    binds = [
        {"Type": "bind", "Source": source, "Target": "/s"},
        {"Type": "bind", "Source": "/data", "Target": "/d"},
    ]
    mounts = build_mounts(convert_spec(ContainerSpec, {"Mounts": binds}), CONTEXT, {})
    created = with_mounts({"HostConfig": {"Mounts": binds}}, mounts, MountSources(api="/ours"))
    assert [item["Source"] for item in created["HostConfig"]["Mounts"]] == ["/ours", "/data"]
    opted_out = {"Mounts": binds, "Labels": {"io.swarmpy.docker-socket": "engine"}}
    assert build_mounts(convert_spec(ContainerSpec, opted_out), CONTEXT, {}) is None
