"""What a deployer is refused in a service, on every way to store one, and the grant that allows it."""

import shlex
from typing import Any

import pytest

from swarmpy.model.lifecycle import Role
from tests.api.access.conftest import STACK, Team, container, deploy, image, service, update
from tests.api.access.spec_patches import ROUTES, label, mount, port, task, volume


def endpoint_options(**options: str) -> dict[str, Any]:
    named = {f"com.docker.network.endpoint.{key}": value for key, value in {"ifname": "a", **options}.items()}
    return task(Networks=[{"Target": "shop_net", "DriverOpts": named}])


SOCKET = {"Type": "bind", "Source": "/var/run/docker.sock", "Target": "/var/run/docker.sock"}
ROWS: list[tuple[dict[str, Any], str, str]] = [
    (mount(Type="bind", Source="/srv/x"), "Mounts", "bind=/srv/x"),
    (mount(Type="bind", Source="//srv/./x/", ReadOnly=True), "Mounts", "bind-ro=/srv/x"),
    (mount(Type="bind", Source="/srv/y", ReadOnly=True, BindOptions={"CreateMountpoint": True}), "Mounts", "bind=/srv/y"),
    (endpoint_options(sysctls="net.ipv4.conf.IFNAME.forwarding=1"), "DriverOpts", "sysctl=net.ipv4.conf.IFNAME.forwarding"),
    (endpoint_options(macaddress="02:00:00:00:00:01"), "DriverOpts", "network-driver=overlay"),
    (mount(Type="bind", Source="/srv/x/../y"), "Mounts", "privileged"),
    (volume("shop_v", Options={"o": "bind", "device": "/", "type": "none"}), "Mounts", "volume-driver=local"),
    (volume("", Options={"type": "nfs", "device": ":/x"}), "Mounts", "volume-driver=local"),
    (volume("shop_v", Name="sshfs"), "Mounts", "volume-driver=sshfs"),
    (volume("billing_data"), "Mounts", "volume=billing_data"),
    (volume("data"), "Mounts", "volume=data"),
    (volume("billing_{{.Task.Slot}}"), "Mounts", "volume=billing_*"),
    (volume('{{index .Service.Labels "v"}}') | label("v", "shop_v"), "Mounts", "privileged"),
    (volume('shop_{{printf "%s" "v"}}'), "Mounts", "privileged"),
    (container(Mounts=[SOCKET]), "Mounts", "privileged"),
    (container(Mounts=[SOCKET | {"ReadOnly": True}]) | label("io.swarmpy.default.docker-socket", "cluster"), "Mounts", "privileged"),
    (container(Mounts=[SOCKET], Labels={"io.swarmpy.docker-socket": "read-only"}), "Mounts", "docker-socket"),
    (mount(Type="tmpfs", TmpfsOptions={"Options": [["suid"]]}), "TmpfsOptions.Options", "privileged"),
    (container(CapabilityAdd=["cap_sys_admin"]), "CapabilityAdd", "capability=SYS_ADMIN"),
    (container(CapabilityAdd=["ALL"]), "CapabilityAdd", "capability=ALL"),
    (container(CapabilityAdd=["NET_RAW"]), "CapabilityAdd", "capability=NET_RAW"),
    (container(Privileges={"Seccomp": {"Mode": "unconfined"}}), "Seccomp.Mode", "privileged"),
    (container(Privileges={"AppArmor": {"Mode": "disabled"}}), "AppArmor.Mode", "privileged"),
    (container(Privileges={"SELinuxContext": {"Disable": True}}), "SELinuxContext", "privileged"),
    (container(Labels={"io.swarmpy.privileged": "true"}), "[io.swarmpy.privileged]", "privileged"),
    (container(Labels={"io.swarmpy.devices": "/dev/sda"}), "[io.swarmpy.devices]", "device=/dev/sda"),
    (container(Labels={"io.swarmpy.device-cgroup-rules": "b 8:* rwm"}), "cgroup-rules]", "privileged"),
    (task(Networks=[{"Target": "host"}]), "Networks", "network=host"),
    (task(Networks=[{"Target": "billing_net"}]), "Networks", "network=billing_net"),
    ({"Networks": [{"Target": "host"}]}, "Networks", "network=host"),
    (task(LogDriver={"Name": "syslog", "Options": {"syslog-address": "unix:///x"}}), "LogDriver", "log-driver=syslog"),
    (task(LogDriver={"Options": {"syslog-address": "unix:///x"}}), "LogDriver", "log-driver=*"),
    (container(Sysctls={"kernel.shmmax": "1"}), "Sysctls", "sysctl=kernel.shmmax"),
    (container(OomScoreAdj=-1000), "OomScoreAdj", "privileged"),
    (container(Ulimits=[{"Name": "rtprio", "Soft": 99, "Hard": 99}]), "Ulimits.Name", "ulimit=rtprio"),
    (port(PublishedPort=2222), "EndpointSpec.Ports", "port=2222"),
    (port(PublishedPort=53, Protocol="UDP"), "EndpointSpec.Ports", "port=53/udp"),
    (port(PublishedPort=8080, PublishMode="host"), "EndpointSpec.Ports", "host-port=8080"),
    (container(Image="billing-api"), "Image", "image=billing-api"),
    (container(Image=f"shop-web@sha256:{'b' * 64}"), "Image", "image=billing-api"),
    (container(Image="e" * 12), "Image", "image=*"),
    (container(Image=f"swarmpy.invalid/pushed:{'b' * 64}"), "Image", "image=*"),
    (container(Image="registry.example.com/billing/db:2"), "Image", "image=registry.example.com/billing/db"),
    (task(Placement={"Constraints": ["node.role==manager"]}), "Constraints", "managers"),
    (task(Placement={"Constraints": ["node.labels.rack==r1"]}), "Constraints", "managers"),
    ({"Mode": {"Replicated": {"Replicas": 101}}}, "Replicas", "replicas=101"),
    (label("io.swarmpy.autoscale", "min=1,max=500,cpu=70"), "autoscale]", "replicas=500"),
    (label("traefik.http.routers.a.rule", "Host(`x`)"), "Labels[traefik.", "label=traefik.*"),
    (container(Labels={"Traefik.enable": "true"}), "Labels[Traefik.", "label=traefik.*"),
    (container(Labels={STACK: "other"}), f"Labels[{STACK}]", f"label={STACK}"),
    (label("io.swarmpy.later", "x"), "Labels[io.swarmpy.later]", "label=io.swarmpy.later"),
    (label("io.swarmpy.depends-on", "billing_db"), "depends-on]", "label=io.swarmpy.depends-on"),
    (label(ROUTES, "shop.example.com,port=80"), "routes]", "host=shop.example.com"),
    (label(ROUTES, "billing.example.com/in,port=80,tls=off"), "routes]", "host=billing.example.com/in"),
]  # fmt: skip


@pytest.mark.parametrize(("patch", "field", "grant"), ROWS, ids=[row[2] for row in ROWS])
async def test_refused_until_granted(team: Team, patch: dict[str, Any], field: str, grant: str) -> None:
    assert (await deploy(team.ci, Services=[service()]))[0] == 200
    before, new = team.state, service("shop_new", patch)
    replies = [
        await team.ci.call("POST", "/services/create", new),
        await update(team.ci, "shop_web", patch),
        await deploy(team.ci, Services=[new]),
        await deploy(team.ci, Services=[service("shop_web", patch)]),
        await deploy(team.ci, Services=[service("shop_web", patch)], Recreate=True, Atomic=True),
        await deploy(team.ci, query="?plan=true", Services=[new]),
    ]
    for status, reply in replies:
        assert status == 403, reply
        assert field in reply["message"]
        assert f"needs the grant {grant}," in reply["message"]
        gives_root = grant == "privileged" and SOCKET["Source"] in str(patch)
        is_advised = not gives_root and not grant.startswith(("port=", "host-port="))
        assert reply["message"].endswith(shlex.join(["swarmpy", "grant", "add", "shop", grant])) == is_advised
    assert team.state is before
    await team.grant(grant)
    status, reply = await team.ci.call("POST", "/services/create", new)
    assert status != 403, reply


async def test_a_granted_folder_may_tie_its_service_to_a_manager(team: Team) -> None:
    [manager] = (node for node in team.state.nodes if node.role is Role.MANAGER)
    await team.grant("bind=/srv/x")

    async def create(constraint: str, *mounts: dict[str, str]) -> int:
        patch = task(Placement={"Constraints": [constraint]}, ContainerSpec={"Mounts": list(mounts)})
        return (await deploy(team.ci, query="?plan=true", Services=[service("shop_new", patch)]))[0]

    folder = {"Type": "bind", "Source": "/srv/x", "Target": "/x"}
    assert await create(f"node.id=={manager.id}") == 403
    assert await create("node.role==manager", folder) == 403
    assert await create(f"node.id=={manager.id}", folder) == 200


FLAGS = [
    ("--mount type=bind,src=/etc,dst=/mnt,readonly", "bind-ro=/etc"),
    ("--mount type=volume,src=shop_v,dst=/mnt,volume-opt=o=bind,volume-opt=device=/", "volume-driver=local"),
    ("--mount type=bind,src=/var/run/docker.sock,dst=/var/run/docker.sock", "privileged"),
    ("--cap-add SYS_ADMIN", "capability=SYS_ADMIN"),
    ("--container-label io.swarmpy.privileged=true", "privileged"),
    ("--container-label io.swarmpy.devices=/dev/sda", "device=/dev/sda"),
    ("--network billing_net", "network=billing_net"),
    ("--log-driver fluentd", "log-driver=fluentd"),
    ("--sysctl kernel.shmmax=1", "sysctl=kernel.shmmax"),
    ("--container-label 'io.swarmpy.device-cgroup-rules=a *:* rwm'", "privileged"),
    ("--publish 22:22", "port=22"),
    ("--publish published=22,target=22,mode=host", "host-port=22"),
    ("--mount src=billing_data,dst=/mnt", "volume=billing_data"),
    ("--label v=billing_data --mount src={{.Service.Labels.v}},dst=/mnt", "privileged"),
    ("--constraint node.role==manager", "managers"),
    ("--replicas 5000", "replicas=5000"),
    ("--ulimit memlock=-1", "ulimit=memlock"),
    ("--label traefik.enable=true", "label=traefik.*"),
    ("--label io.swarmpy.routes=billing.example.com", "host=billing.example.com"),
]


@pytest.mark.parametrize("cli", ["swarmpy", "docker"])
@pytest.mark.parametrize(("flags", "grant"), FLAGS, ids=[row[1] for row in FLAGS])
async def test_service_create(team: Team, cli: str, flags: str, grant: str) -> None:
    before = team.state
    words = [
        "service",
        "create",
        "-d",
        "--no-resolve-image",
        "--name",
        "shop_web",
        *shlex.split(flags),
        "nginx",
    ]
    code, output = await team.run(cli, team.ci, *words)
    assert code == 1
    assert f"needs the grant {grant}" in output
    assert team.state is before


FILES = {
    "volume": ("volumes: [data:/d]}}\nvolumes: {data: {external: true, name: billing_data}}", "volume=billing_data"),
    "secret": ("secrets: [key]}}\nsecrets: {key: {external: true, name: billing_key}}", "billing_key"),
    "config": ("configs: [key]}}\nconfigs: {key: {external: true, name: billing_conf}}", "billing_conf"),
    "network": ("networks: [net]}}\nnetworks: {net: {external: true, name: billing_net}}", "billing_net"),
    "host": ("networks: [net]}}\nnetworks: {net: {external: true, name: host}}", "network=host"),
    "macvlan": ("networks: [net]}}\nnetworks: {net: {driver: macvlan}}", "driver"),
    "subnet": ("networks: [n]}}\nnetworks: {n: {ipam: {config: [subnet: 10.9.0.0/24]}}}", "subnet=10.9.0.0/24"),
    "bind": ("volumes: ['/srv:/d']}}", "bind=/srv"),
    "redeclared": ("secrets: [key]}}\nsecrets: {key: {file: key, name: billing_key}}", "secret=billing_key"),
    "pushed": ("image: billing-api}}", "image=billing-api"),
    "private": ("image: 'registry.example.com/billing/db:1'}}", "image=registry.example.com/billing/db"),
}  # fmt: skip


@pytest.mark.parametrize("cli", ["swarmpy", "docker"])
@pytest.mark.parametrize("case", FILES)
async def test_stack_deploy(team: Team, cli: str, case: str) -> None:
    text, expected = FILES[case]
    (team.directory / "key").write_text("billing-password")
    before, default = team.state, "" if text.startswith("image") else "image: nginx, "
    code, output = await team.deploy_file(cli, team.ci, f"services: {{web: {{{default}{text}")
    assert code == 1
    assert expected in output
    assert (team.state.services, team.state.secrets) == (before.services, before.secrets)


@pytest.mark.parametrize("cli", ["swarmpy", "docker"])
async def test_an_ordinary_application_needs_only_its_host(team: Team, cli: str) -> None:
    (team.directory / "password").write_text("one")
    await team.push("ci", "shop-web", image("a"))
    text = """
services:
  web:
    image: shop-web
    ports: ["80"]
    deploy: {replicas: 2, labels: {io.swarmpy.routes: "shop.example.com,port=80"}}
    logging: {driver: json-file, options: {max-size: 10m}}
    ulimits: {nofile: 65536}
    sysctls: {net.core.somaxconn: 1024}
  db:
    image: postgres:16
    environment: {A: b}
    volumes: ["db_data:/data", "/cache", "slot:/slot"]
    secrets: [password]
    cap_drop: [ALL]
    cap_add: [CHOWN]
volumes: {db_data: {}, slot: {name: "shop_slot-{{.Task.Slot}}"}}
secrets: {password: {file: password}}
"""
    code, output = await team.deploy_file(cli, team.ci, text)
    assert code == 1
    assert "swarmpy grant add shop host=shop.example.com\n" in output
    assert (await team.run("swarmpy", team.admin, "grant", "add", "shop", "host=shop.example.com"))[0] == 0
    for _ in range(2):
        tasks = set(team.state.tasks.rows)
        code, output = await team.deploy_file(cli, team.ci, text)
        assert code == 0, output
    assert set(team.state.tasks.rows) == tasks  # the second deployment changed nothing
    assert team.state.service_named("shop_web").view.task_template.container.capability_drop == (
        "CAP_NET_RAW",
    )
    for words in (
        "service scale -d shop_web=3", "service update -d --env-add A=b shop_web", "service rollback -d shop_web",
        "stack ps shop", "stack services shop", "service logs shop_web", "version", "info", "stack rm shop",
    ):  # fmt: skip
        code, output = await team.run(cli, team.ci, *words.split())
        assert code == 0, output
    code, output = await team.deploy_file(cli, team.ci, text)  # its volumes are still its own
    assert code == 0, output
