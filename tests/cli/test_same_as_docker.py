"""Differential tests against the real docker CLI: same flags, same spec; same objects, same output.

Both clients use the same fake daemon. Deliberate differences are tested elsewhere.
"""

import shlex
from pathlib import Path
from typing import Any

import pytest

from swarmpy.client.errors import without_rpc_prefix
from tests.cli.conftest import Run
from tests.cli.fake_swarm_daemon import DIGEST, NODE_M, NODE_W, FakeDaemon
from tests.cli.service_samples import CREATE, FULL, UPDATE, normalize_spec


@pytest.mark.parametrize("line", CREATE)
def test_create_sends_the_same_spec(line: str, daemon: FakeDaemon, swarmpy: Run, docker: Run, tmp_path: Path,
                                    monkeypatch: pytest.MonkeyPatch) -> None:  # fmt: skip
    monkeypatch.setenv("HOME_FROM_CLIENT", "yes")
    (tmp_path / "env.list").write_text(
        "\ufeff# comment\n\nFILE=1\n  INDENTED=x y\nHOME_FROM_CLIENT\nNOT_SET_ANYWHERE\n"
    )
    words = ["service", "create", "--detach", *shlex.split(line.replace("env.list", str(tmp_path / "env.list"))),
             "nginx:1", "cmd", "--flag"]  # fmt: skip
    import os

    specs = []
    for run in (docker, swarmpy):
        daemon.cluster.services.clear()
        done = _run(run, docker, words, dict(os.environ))
        assert done.code == 0, done.err
        specs.append(normalize_spec(daemon.sent("POST", "/services/create")[-1]["body"]))
    assert specs[1] == specs[0]


def _run(run: Run, docker: Run, words: list[str], env: dict[str, str]) -> Any:
    if run is not docker:
        return run(*words)
    import subprocess

    from tests.cli.conftest import CommandResult

    done = subprocess.run(
        ["docker", *words], env=env, capture_output=True, text=True, check=False, timeout=30
    )
    return CommandResult(done.returncode, done.stdout, done.stderr)


@pytest.mark.parametrize("line", UPDATE)
def test_update_sends_the_same_spec(line: str, daemon: FakeDaemon, swarmpy: Run, docker: Run) -> None:
    import copy

    requests = []
    for run in (docker, swarmpy):
        daemon.cluster.services.clear()
        service_id = daemon.cluster.create(copy.deepcopy(FULL))["ID"]
        done = run("service", "update", "--detach", *shlex.split(line), "web")
        assert (done.code, done.out) == (0, "web\n"), done.err
        request = daemon.sent("POST", f"/services/{service_id}/update")[-1]
        own = "version", "refuse_used_ports"
        query = {key: value for key, value in request["query"].items() if key not in own and value != "none"}
        requests.append((normalize_spec(request["body"]), query))
    assert requests[1] == requests[0]


def test_update_preserves_unknown_fields(daemon: FakeDaemon, swarmpy: Run) -> None:
    daemon.cluster.create(
        {**FULL, "Future": {"x": [1]}, "TaskTemplate": {**FULL["TaskTemplate"], "New": None}}
    )
    assert swarmpy("service", "update", "-d", "--replicas", "3", "web").code == 0
    body = daemon.sent("POST", "/services/.*/update")[-1]["body"]
    assert body["Future"] == {"x": [1]}
    assert "New" in body["TaskTemplate"]


PLATFORMS = [
    {"architecture": "amd64", "os": "linux"},
    {"architecture": "arm", "os": "linux", "variant": "v7"},
]


@pytest.mark.parametrize("image", ["nginx", "nginx:1", "reg.example:5000/a/b:2", "docker.io/library/nginx:1",
                                   f"nginx@{DIGEST}", f"nginx:1@{DIGEST}"])  # fmt: skip
@pytest.mark.parametrize("known", [True, False])
def test_digest_pinning_matches_docker(
    image: str, known: bool, daemon: FakeDaemon, swarmpy: Run, docker: Run
) -> None:
    if known:
        found = {"Descriptor": {"mediaType": "x", "digest": DIGEST, "size": 1}, "Platforms": PLATFORMS}
        for name in (image, image.removeprefix("docker.io/library/"), f"{image}:latest"):
            daemon.cluster.registry[name] = found
    results = []
    for run in (docker, swarmpy):
        daemon.cluster.services.clear()
        done = run("service", "create", "-d", "--name", "a", image)
        template = daemon.sent("POST", "/services/create")[-1]["body"]["TaskTemplate"]
        results.append(
            (done.code, done.err, template["ContainerSpec"]["Image"], normalize_spec(template["Placement"]))
        )
    assert results[1] == results[0]
    assert known == (results[1][1] == "")


def test_registry_auth_matches_docker(daemon: FakeDaemon, swarmpy: Run, docker: Run, tmp_path: Path) -> None:
    import base64
    import json

    auth = base64.b64encode(b"user:pa:ss").decode()
    (tmp_path / ".docker").mkdir()
    (tmp_path / ".docker" / "config.json").write_text(json.dumps(
        {"auths": {"reg.example:5000": {"auth": auth}, "https://index.docker.io/v1/": {"auth": auth}}}))  # fmt: skip
    for image in ("reg.example:5000/a:1", "nginx:1", "other.example/x:1"):
        headers = []
        for run in (docker, swarmpy):
            daemon.cluster.services.clear()
            assert run("service", "create", "-d", "--with-registry-auth", image).code == 0
            sent = daemon.sent("POST", "/services/create")[-1]["headers"]["X-Registry-Auth"]
            headers.append(json.loads(base64.urlsafe_b64decode(sent + "==")))
        assert headers[1] == headers[0]


LISTS = """
node ls
node ls -q
node ls --format json
node ls --format '{{.Hostname}}: {{.Status}} {{.Self}} {{.TLSStatus}}'
node ls --format 'table {{.Hostname}}\\t{{.ManagerStatus}}\\t{{.ID}}'
node inspect self --pretty
node inspect node1 node2
node inspect node1 nope
node inspect -f '{{.Spec.Role}} {{.Description.Resources.NanoCPUs}} {{json .Version}}' node1 node2
node ps
node ps node2 nope
node ps nope
node promote node1
node update --label-rm zz node1
node rm nope node10
service ls
service ls -q
service ls --format json
service ls --format '{{.ID}} {{upper .Mode}} {{.Name | lower}}'
service ls --format 'table {{.Name}}\\t{{.Replicas}}\\t{{.Ports}}'
service ls -f name=w
service ps web
service ps web glob
service ps web nope
service ps nope
service ps --no-trunc --no-resolve web
service ps -q web
service ps --format json web
service ps --filter desired-state=running web
service inspect --pretty web
service inspect --pretty glob
service inspect -f '{{.Spec.Name}} {{range .Spec.TaskTemplate.ContainerSpec.Env}}[{{.}}]{{end}}' web
service inspect nope
service inspect -f '[{{.Spec.TaskTemplate.ContainerSpec.Dir}}] {{.Spec.TaskTemplate.ContainerSpec.ReadOnly}}' web
service inspect -f '{{.Spec.TaskTemplate.Resources.Limits.MemoryBytes}} {{len .Spec.TaskTemplate.Networks}}' web
service inspect -f '[{{index .Spec.Labels "nope"}}] {{len .Spec.TaskTemplate.Networks}}' glob web
service inspect -f '{{if eq .Spec.Name "x" "web"}}y{{end}} {{ne .Spec.Name "x"}} {{and 1 0}} {{or 0 "" 5}}' web
service inspect -f '{{not .Spec.Name}} {{with .Spec.Name}}{{.}}{{else}}none{{end}} {{with ""}}{{else}}none{{end}}' web
service inspect -f '{{range $k, $v := .Spec.Labels}}{{$k}}={{$v}} {{$.Spec.Name}},{{end}}{{.Spec.Labels.Nope}}' web
service inspect -f '{{range $at, $one := .Spec.TaskTemplate.ContainerSpec.Env}}{{$at}}:{{$one}} {{end}}' web
service inspect -f '{{$x := .Spec}}{{with $x := .Spec.Name}}{{$x}}{{end}}{{$x.Name}}{{range $x := .Spec.Labels}}{{$x}}{{end}}' web
service inspect -f '{{printf "%s|%5s|%-5s|%.2s|%q|%d|%03d|%x|%t|%%" "ab" "ab" "ab" "abc" "x" 7 7 255 true}}' web
service inspect -f '{{truncate .Spec.Name 2}} {{truncate "a" 2}} {{split "a,b" ","}} {{index (split "a,b" ",") 1}}' web
service ls --format 'table {{.Name}}\\t{{truncate .ID 4}}\\t{{printf "%.4s" .ID}}\\t{{split .Name "e"}}\\t{{if eq .Name "web"}}y{{end}}'
network ls --format '{{.Name}} {{.Label "a"}}'
network ls --format 'table {{.Name}}\\t{{.Label "a"}}'
network ls --format '{{json .}}'
node inspect -f '[{{.Status.Message}}] [{{index .Spec.Labels "nope"}}] {{.Spec.Labels.nope}}' node2
network inspect -f '[{{index .Labels "nope"}}]' back9
service scale -d web=x
service scale -d glob=3
service scale -d web=3 nope=1
service rm nope web
service rollback -d web
swarm join-token -q worker
swarm leave
network ls
network ls -q
network ls --no-trunc
network ls --no-trunc --quiet
network list --format json
network ls --format '{{.ID}} {{.Name}} {{.Driver}} {{.Scope}} {{.IPv4}} {{.IPv6}} {{.Internal}} {{.CreatedAt}}'
network ls --format 'table {{.Name}}\\t{{.Labels}}\\t{{.ID}}\\t{{.IPv4}}\\t{{.IPv6}}\\t{{.Internal}}\\t{{.CreatedAt}}'
network ls -f driver=overlay --filter name=back
network inspect back9
network inspect -v back10 nope bridge
network inspect nope
network inspect -f '{{.Name}} {{.Scope}} {{(index .IPAM.Config 0).Subnet}}' ingress
network inspect --format json back9
network rm back9
network rm --force nope back9
network rm -f nope
network create -d overlay x
network connect bridge c
network connect --driver-opt a bridge c
network connect nope c
network disconnect -f bridge c
network prune --force
""".strip().splitlines()


def _populate(daemon: FakeDaemon) -> None:
    import copy

    cluster = daemon.cluster
    cluster.active = True
    spec = copy.deepcopy(FULL)
    spec["UpdateConfig"] = {"Parallelism": 2, "Delay": 90000000000, "FailureAction": "rollback",
                            "Monitor": 1500000000, "MaxFailureRatio": 0.25, "Order": "start-first"}  # fmt: skip
    cluster.create(spec)
    cluster.create({"Name": "glob", "TaskTemplate": {"ContainerSpec": {"Image": f"nginx:1@{DIGEST}"}},
                    "Mode": {"Global": {}}})  # fmt: skip
    cluster.create({"Name": "web10", "TaskTemplate": {"ContainerSpec": {"Image": "docker.io/library/nginx"}},
                    "Mode": {"Replicated": {"Replicas": 1}}, "EndpointSpec": {"Ports": [
                        {"Protocol": "tcp", "TargetPort": 80 + n, "PublishedPort": 8080 + n, "PublishMode": "ingress"}
                        for n in (0, 1, 2, 7)]}})  # fmt: skip
    web = cluster.service("web")
    cluster.add_task(web, 1, NODE_W, DesiredState="shutdown", CreatedAt="2026-01-01T00:00:00Z", Status={
        "Timestamp": "2026-01-01T00:00:00Z", "State": "failed", "Err": "task: non-zero exit (137): out of memory!",
        "PortStatus": {"Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8081, "PublishMode": "host"}]}})  # fmt: skip
    cluster.nodes[NODE_M]["Spec"]["Labels"] = {"zone": "a", "bare": ""}
    cluster.nodes[NODE_M]["Status"]["Message"] = "all is well"


@pytest.mark.parametrize("line", LISTS)
def test_output_matches_docker(
    line: str, tmp_path: Path, daemon: FakeDaemon, swarmpy: Run, docker: Run
) -> None:
    results = []
    for run in (docker, swarmpy):
        daemon.cluster.__init__()  # type: ignore[misc]
        _populate(daemon)
        done = run(*shlex.split(line))
        results.append((done.code, done.out, without_rpc_prefix(done.err)))
    if "inspect node" in line:  # Docker's field order and zero values differ, so normalize
        import json

        results = [(code, normalize_spec(json.loads(out)), err) if out.startswith("[") else (code, out, err)
                   for code, out, err in results]  # fmt: skip
    assert results[1] == results[0]


@pytest.mark.parametrize(
    "prefix", ["docker.io/library/", "index.docker.io/", "library/", "docker.io/library/a/"]
)
@pytest.mark.parametrize("image", ["x", f"x@{DIGEST}", f"x:1@{DIGEST}"])
def test_an_image_is_stored_under_the_same_name(
    prefix: str, image: str, daemon: FakeDaemon, swarmpy: Run, docker: Run
) -> None:
    names = []
    for run in (docker, swarmpy):
        daemon.cluster.services.clear()
        done = run("service", "create", "--detach", "--no-resolve-image", prefix + image)
        assert done.code == 0, done.err
        names.append(
            daemon.sent("POST", "/services/create")[-1]["body"]["TaskTemplate"]["ContainerSpec"]["Image"]
        )
    assert names[1] == names[0]
