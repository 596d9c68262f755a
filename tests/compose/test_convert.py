"""Conversion of Compose files to API specs."""

import base64
import os

import pytest

from swarmpy.compose import ComposeError, convert, load
from tests.compose.samples import FULL, bodies, container, service, stack_of, write, write_full

LABEL = {"com.docker.stack.namespace": "s"}


def test_container_spec() -> None:
    write_full()
    assert container(stack_of(FULL), 1) == {
        "Image": "nginx:1.27", "Labels": {"a": "b", **LABEL}, "Command": ["/init"],
        "Args": ["run", "--name", "a b", "c $d", "e f", "g#h"], "Hostname": "{{.Task.Slot}}",
        "Env": ["A=yes", "B=288", "C=1.1", "D=1000", "E=89", "F=2024-01-02 00:00:00 +0000 UTC", "G", "H=$x", "I=1e+06", "J=1e3"],
        "Dir": "/srv", "User": "1000", "Init": True, "TTY": True, "OpenStdin": True, "ReadOnly": True,
        "Privileges": {"CredentialSpec": None, "SELinuxContext": None, "NoNewPrivileges": False},
        "StopSignal": "SIGINT", "StopGracePeriod": 90 * 10**9,
        "Mounts": [
            {"Type": "volume", "Source": "s_data", "Target": "/data", "VolumeOptions": {
                "NoCopy": True, "Labels": LABEL, "DriverConfig": {"Name": "local", "Options": {"type": "nfs"}}}},
            {"Type": "bind", "Source": os.path.abspath("site"), "Target": "/site", "ReadOnly": True,
             "BindOptions": {"Propagation": "rslave"}},
            {"Type": "volume", "Target": "/cache"},
            {"Type": "tmpfs", "Target": "/run", "TmpfsOptions": {"SizeBytes": 1024}},
        ],
        "Hosts": ["192.0.2.2 b", "2001:db8::1 a"],
        "DNSConfig": {"Nameservers": ["192.0.2.53"], "Search": ["example.test"]},
        "Secrets": [
            {"SecretName": "s_token", "File": {"Name": "token", "UID": "0", "GID": "0", "Mode": 0o444}},
            {"SecretName": "shared_v2", "File": {"Name": "key", "UID": "7", "GID": "0", "Mode": 0o400}},
        ],
        "Configs": [{"ConfigName": "s_site", "File": {"Name": "/etc/site", "UID": "0", "GID": "0", "Mode": 0o444}}],
        "Sysctls": {"net.core.somaxconn": "1024"}, "CapabilityAdd": ["CAP_NET_ADMIN"], "CapabilityDrop": ["ALL"],
        "Ulimits": [{"Name": "nofile", "Hard": 2, "Soft": 1}, {"Name": "nproc", "Hard": 100, "Soft": 100}],
        "Healthcheck": {"Test": ["CMD-SHELL", "curl localhost"], "Interval": 5 * 10**9, "Retries": 2},
    }  # fmt: skip


def test_service_spec() -> None:
    write_full()
    job, web = stack_of(FULL).services
    del web["TaskTemplate"]["ContainerSpec"]
    assert web == {
        "Name": "s_web", "Labels": {"tier": "front", "com.docker.stack.image": "nginx:1.27", **LABEL},
        "TaskTemplate": {
            "Resources": {
                "Limits": {"NanoCPUs": 500_000_000, "MemoryBytes": 64 << 20, "Pids": 10},
                "Reservations": {"GenericResources": [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 1}}]},
            },
            "RestartPolicy": {"Condition": "on-failure", "Delay": 0, "MaxAttempts": 3},
            "Placement": {"Constraints": ["node.role == worker"], "MaxReplicas": 1,
                          "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]},
            "Networks": [{"Target": "outside", "Aliases": ["web"]}, {"Target": "s_front", "Aliases": ["www", "web"]}],
            "LogDriver": {"Name": "json-file", "Options": {"max-file": "3"}}, "ForceUpdate": 0,
        },
        "Mode": {"Replicated": {"Replicas": 2}},
        "UpdateConfig": {"Parallelism": 1, "Delay": 2 * 10**9, "MaxFailureRatio": 0.5, "Order": "start-first"},
        "RollbackConfig": {"Parallelism": 0, "MaxFailureRatio": 0, "Order": ""},
        "EndpointSpec": {"Mode": "vip", "Ports": [
            {"Protocol": "tcp", "TargetPort": 9000, "PublishMode": "ingress"},
            {"Protocol": "tcp", "TargetPort": 22, "PublishedPort": 22, "PublishMode": "ingress"},
            {"Protocol": "udp", "TargetPort": 443, "PublishedPort": 443, "PublishMode": "ingress"},
            {"TargetPort": 80, "PublishedPort": 8080, "PublishMode": "host"},
        ]},
    }  # fmt: skip
    assert job["Mode"] == {"ReplicatedJob": {"MaxConcurrent": 3, "TotalCompletions": 3}}
    assert job["TaskTemplate"]["RestartPolicy"] == {"Condition": "on-failure", "MaxAttempts": 2}


def test_networks_secrets_configs_and_locations() -> None:
    write_full()
    stack = stack_of(FULL)
    assert stack.networks == [
        {"Name": "s_default", "Labels": LABEL, "Driver": "overlay"},
        {"Name": "s_front", "Labels": LABEL, "Driver": "overlay", "Attachable": True,
         "Options": {"encrypted": ""}, "IPAM": {"Config": [{"Subnet": "10.9.0.0/24"}]}},
    ]  # fmt: skip
    assert stack.secrets == [{"Name": "s_token", "Labels": LABEL, "Data": "Y2FuYXJ5"}]
    assert stack.configs == [
        {"Name": "s_site", "Labels": LABEL, "Data": "c2l0ZQ==", "Templating": {"Name": "golang"}}
    ]
    lines = FULL.split("\n")
    for key, start in [
        ("service/s_web", "web:"),
        ("network/outside", "outside: {"),
        ("secret/shared_v2", "shared:"),
    ]:
        assert lines[int(stack.locations[key].removeprefix("compose.yaml:")) - 1].strip().startswith(start)


def test_dump_loads_to_the_same_specs() -> None:
    project = load([write_full()], environ={})
    again = load([write("elsewhere/dump.yaml", project.dump())], environ={})
    assert bodies(convert(again, "s")) == bodies(convert(project, "s"))
    assert again.dump() == project.dump()


def test_bom_and_crlf_change_nothing() -> None:
    write_full()
    clean, other = stack_of(FULL), stack_of("\ufeff" + FULL.replace("\n", "\r\n"))
    assert other == clean


def test_host_addresses_are_kept() -> None:
    stack = stack_of(
        service(
            'ports: ["127.0.0.1:1:1", "0.0.0.0:2:2", "[::1]:3:3", {target: 4, published: 4-5, host_ip: "::"}]'
        )
    )
    ports = stack.services[0]["EndpointSpec"]["Ports"]
    assert [(port["PublishedPort"], port.get("HostIP")) for port in ports] == [
        (1, "127.0.0.1"),
        (2, None),
        (3, "::1"),
        (4, None),
    ]


def test_oom_score_and_conflicting_capabilities() -> None:
    spec = container(stack_of(service("oom_score_adj: -5\ncap_add: [all]\ncap_drop: [ALL]")))
    assert (spec["OomScoreAdj"], spec["CapabilityAdd"], spec.get("CapabilityDrop")) == (-5, ["ALL"], None)
    spec = container(stack_of(service("cap_add: [all]\ncap_drop: [ALL, NET_RAW]")))
    assert (spec["CapabilityAdd"], spec["CapabilityDrop"]) == (["ALL"], ["CAP_NET_RAW"])


def test_service_level_resources() -> None:
    stack = stack_of(service("mem_limit: 1g\nmem_reservation: 1k\ncpus: 0.25\npids_limit: 7\nshm_size: 2m"))
    assert stack.services[0]["TaskTemplate"]["Resources"] == {
        "Limits": {"NanoCPUs": 250_000_000, "MemoryBytes": 1 << 30, "Pids": 7},
    }
    assert container(stack)["Labels"]["io.swarmpy.mem-reservation"] == "1024"
    assert container(stack)["Mounts"] == [
        {"Type": "tmpfs", "Target": "/dev/shm", "TmpfsOptions": {"SizeBytes": 2 << 20, "Mode": 0o1777}}
    ]


def test_bridge_becomes_overlay_and_host_gets_no_alias() -> None:
    stack = stack_of(
        service("networks: [n, host]") + "networks:\n  n: {driver: bridge}\n  host: {external: true}"
    )
    assert [network["Driver"] for network in stack.networks] == ["overlay"]
    assert not stack.warnings
    assert stack.services[0]["TaskTemplate"]["Networks"][0] == {"Target": "host"}


def test_inline_sources_and_secrets_stay_out_of_the_dump() -> None:
    text = service("") + "secrets:\n  t: {environment: T}\nconfigs:\n  c: {content: 'v=$V'}"
    project = load([write("compose.yaml", text)], environ={"T": "canary", "V": "1"})
    stack = convert(project, "s")
    assert [base64.b64decode(item["Data"]) for item in stack.secrets + stack.configs] == [b"canary", b"v=1"]
    assert "canary" not in project.dump() + repr(project) + repr(project.model)


@pytest.mark.parametrize(("kind", "limit"), [("secrets", 511_999), ("configs", 1_023_999)])
def test_size_limits(kind: str, limit: int) -> None:
    text = service("") + f"{kind}:\n  x: {{file: data}}"
    write("data", "x" * limit)
    assert len(base64.b64decode(getattr(stack_of(text), kind)[0]["Data"])) == limit
    for size in (0, limit + 1):
        write("data", "x" * size)
        with pytest.raises(ComposeError, match=f"compose.yaml:6: .* must be 1 to {limit:,} bytes"):
            stack_of(text)


@pytest.mark.parametrize("key", ["container_name: a b", "platform: windows", "links: [b]", "external_links: [b:c]", "ipc: other",
    "network_mode: other", "tmpfs: run", "depends_on: [b]",
    "networks: {default: {link_local_ips: [169.254.0.2]}}", "volumes: ['/a:/a:Z']", "cpu_count: 2"])  # fmt: skip
def test_keys_without_effect_are_warnings(key: str) -> None:
    (warning,) = stack_of(service(key)).warnings
    assert warning.startswith("compose.yaml:4: ")


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("enviroment: {}", ':4: unknown key "enviroment" in services.a; did you mean "environment"?'),
        ("ports:\n- target: 1\n  publised: 2", ':6: unknown key "publised" in services.a.ports[0]; did you mean "published"?'),
        ("image: j", ':4: key "image" is already set at compose.yaml:3'),
        ("ports: 80", ":4: services.a.ports is a single value; it must be a list"),
        ("ports: [70000]", ":4: services.a.ports[0]: invalid containerPort"),
        ("stop_grace_period: 10", ':4: invalid value "10" for services.a.stop_grace_period'),
        ("networks: [n]", ':4: undefined network "n"'),
        ("volumes: ['v:/v']", ':4: undefined volume "v"'),
        ("secrets: [x]", ':4: undefined secret "x"'),
        ("command: a 'b", ":4: services.a.command: a quote, backslash or `$(` is not closed"),
        ("deploy:\n  mode: global\n  replicas: 2", ":6: `replicas` cannot be used"),
        ("cpus: 1\ndeploy: {resources: {limits: {cpus: 2}}}", ":4: cpus and deploy.resources.limits.cpus differ"),
        ('"\\e[2J": 1', ':4: unknown key "\\x1b[2J"'),
        ("user: \x01", ":4: invalid YAML"),
        ("user:\xa0a\ntty: true", ":5: invalid YAML: could not find expected ':' while scanning a simple key; replace the no-break"),
        ("user: a: b", ":4: invalid YAML"),
        ("user: *none", ':4: alias "*none" has no anchor'),
        ("user: !vault x", ':4: unsupported YAML tag "!vault"'),
    ],
)  # fmt: skip
def test_errors_name_file_and_line(body: str, expected: str) -> None:
    with pytest.raises(ComposeError) as caught:
        stack_of(service(body))
    assert str(caught.value).startswith("compose.yaml" + expected)


def test_secret_drivers_are_refused() -> None:
    with pytest.raises(ComposeError, match=r"secrets\.x\.driver is not supported"):
        stack_of(service("") + "secrets:\n  x: {driver: vault}")
