"""Export of API objects to stack files: a seeded round trip through the loader, and what is reported."""

import base64
import copy
import json
import os
import random
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from swarmpy import compose
from swarmpy.compose.export import Export, Source, export
from swarmpy.compose.export.source import file_name
from swarmpy.compose.scope import omit_empty
from swarmpy.model.images import engine_tag
from swarmpy.model.labels import NAMESPACE_LABEL
from tests.compose.normalise import normalised

Json = dict[str, Any]
TEXTS = (
    "plain", "$HOME", "${A:-b}", "$$", "1.10", "0755", "1e3", "2024-01-02", "true", "yes", "null", "~", "a: b",
    "- x", "#c", " lead", "trail ", "two\nlines\n", "'\"", "\\", "`id`", "$(id)", "*a", "&a", "!reset", "{{.Node.ID}}",
    "é\u2028\x85😀", "\x1b[2J\t", "a=b", "22:22", "=", "x" * 300,
)  # fmt: skip
DURATIONS = (1, 1500, 10**6, 5 * 10**9, 10**10, 90 * 10**9, 3600 * 10**9 + 1)
NODES = [{"ID": f"id{name}", "Description": {"Hostname": name}, "Spec": {}} for name in ("a", "b", "c")]


class Generator:
    """Random service specs that a stack file can express."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.pick = self.random.choice

    def some(self, **fields: Any) -> Json:
        return {key: value for key, value in fields.items() if self.random.random() < 0.6}

    def few(self, *items: Any) -> list[Any]:
        return self.random.sample(items, self.random.randint(0, min(3, len(items))))

    def pairs(self) -> dict[str, str]:
        return {key: self.pick(("", *TEXTS)) for key in self.few(*TEXTS)}

    def mounts(self) -> list[Json]:
        volume = self.some(
            NoCopy=True, Subpath="s", Labels=self.pairs(), DriverConfig={"Name": "d", "Options": self.pairs()}
        )
        names = ("data", "s_data", "s_", "v", "data-{{.Task.Slot}}")
        kinds = self.few(
            {"Type": "volume", "Source": self.pick(names), "VolumeOptions": volume},
            {"Type": "volume", "Source": self.pick(names)},
            {"Type": "volume"},
            {
                "Type": "bind",
                "Source": f"/{self.pick(TEXTS)}",
                **self.some(BindOptions={"Propagation": "rslave"}),
            },
            {"Type": "tmpfs", "TmpfsOptions": self.some(SizeBytes=self.pick((1000, 1 << 20)), Mode=0o1777)},
        )
        targets = self.random.sample(TEXTS, len(kinds))
        return [
            kind | {"Target": f"/{at}"} | self.some(ReadOnly=True)
            for kind, at in zip(kinds, targets, strict=True)
        ]

    def files(self, kind: str) -> list[Json]:
        return [
            {
                f"{kind}Name": name,
                "File": {
                    "Name": self.pick((name, f"/{index}{self.pick(TEXTS)}")),
                    "UID": self.pick(("0", "33")),
                    "GID": self.pick(("0", "33")),
                    "Mode": self.pick((0, 0o4, 0o400, 0o444)),
                },
            }
            for index, name in enumerate(self.few("key", "s_key", "s_own", "1.0"))
        ]

    def container(self) -> Json:
        text, time = (lambda: self.pick(TEXTS)), (lambda: self.pick(DURATIONS))
        check = self.some(
            Interval=time(), Timeout=time(), StartPeriod=time(), StartInterval=time(), Retries=3
        )
        return {"Image": "app:1"} | self.some(
            Labels=self.pairs(), Command=self.few("", *TEXTS), Args=self.few("", *TEXTS), Hostname=text(),
            Env=[f"{key}={value}" for key, value in self.pairs().items() if "=" not in key], Dir=text(), User=text(),
            TTY=True, OpenStdin=True, ReadOnly=True, Init=self.pick((True, False)), StopSignal="9",
            StopGracePeriod=self.pick((0, time())), Mounts=self.mounts(), Secrets=self.files("Secret"),
            Configs=self.files("Config"), Hosts=self.few("192.0.2.1 a", "2001:db8::1 b"), Sysctls=self.pairs(),
            Healthcheck=check | {"Test": self.pick((["NONE"], ["CMD", text()], ["CMD-SHELL", text()]))},
            DNSConfig={"Nameservers": ["192.0.2.53"], **self.some(Search=["a.test"])}, OomScoreAdj=-5,
            CapabilityAdd=["CAP_NET_ADMIN"], CapabilityDrop=["ALL"], Isolation="default",
            Ulimits=self.few({"Name": "core", "Soft": -1, "Hard": -1}, {"Name": "nofile", "Hard": 9}),
        )  # fmt: skip

    def rollout(self) -> Json:
        return self.some(
            Parallelism=self.pick((0, 1, 2)), Delay=self.pick(DURATIONS), Monitor=self.pick(DURATIONS),
            FailureAction=self.pick(("pause", "continue")), MaxFailureRatio=self.pick((0, 1e-7, 0.25, 1)),
            Order=self.pick(("stop-first", "start-first")),
        )  # fmt: skip

    def service(self, name: str, stack: str) -> Json:
        amounts = {"NanoCPUs": self.pick((1, 25 * 10**7, 10**10)), "MemoryBytes": self.pick((4097, 1 << 30))}
        generic = [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 2}}]
        alias = [name.removeprefix("s_")] if stack and name.startswith("s_") else []
        task = self.some(
            Resources=self.some(Limits=self.some(**amounts, Pids=9), Reservations=self.some(**amounts, GenericResources=generic)),
            RestartPolicy=self.some(Condition=self.pick(("any", "none")), Delay=self.pick((0, *DURATIONS)), MaxAttempts=2, Window=10**9),
            Placement=self.some(Constraints=self.few(*TEXTS), MaxReplicas=2, Preferences=[{"Spread": {"SpreadDescriptor": "node.labels.a"}}]),
            LogDriver={"Name": "local", "Options": self.pairs()},
            Networks=[
                {"Target": target, "Aliases": self.few("x", "1") + alias, **self.some(DriverOpts=self.pairs())}
                for target in self.few("s_default", "s_own", "own", "edge")
            ],
        )  # fmt: skip
        ports = [
            {"TargetPort": 22, "PublishedPort": port, **self.some(Protocol="udp"), **self.some(PublishMode="host"), **self.some(HostIP="::1")}
            for port in self.few(0, 22, 8080)
        ]  # fmt: skip
        job = {"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 2}}
        mode = self.pick(
            ({"Replicated": {"Replicas": self.pick((0, 3))}}, {"Global": {}}, {"GlobalJob": {}}, job)
        )
        return {
            "Name": name,
            "Labels": self.pairs() | omit_empty(**{NAMESPACE_LABEL: stack}),
            "TaskTemplate": task | {"ContainerSpec": self.container()},
            "Mode": mode,
            **self.some(UpdateConfig=self.rollout(), RollbackConfig=self.rollout()),
            **self.some(EndpointSpec=self.some(Mode=self.pick(("vip", "dnsrr")), Ports=ports)),
        }


def deployed(result: Export, *, first: bool = False) -> dict[str, compose.Stack]:
    for path, data in (result.files | dict.fromkeys(result.secrets, b"x")).items():
        Path(path).parent.mkdir(exist_ok=True)
        Path(path).write_bytes(data)
    environ = {"HOME": "/home", "A": "interpolated"}
    return {
        name: compose.convert(compose.load(paths if first else paths[:1], environ=environ), name)
        for name, paths in result.stacks.items()
    }


def service(name: str = "app", container: Json | None = None, task: Json | None = None, **spec: Any) -> Json:
    template = {"ContainerSpec": {"Image": "app:1", **(container or {})}, **(task or {})}
    return {"ID": name, "Spec": {"Name": name, "TaskTemplate": template, **spec}}


def network(name: str, stack: str = "", **fields: Any) -> Json:
    return {
        "Id": name,
        "Name": name,
        "Driver": "overlay",
        "Labels": omit_empty(**{NAMESPACE_LABEL: stack}),
        **fields,
    }


@pytest.mark.parametrize("seed", range(40))
def test_the_loader_reads_back_the_same_specs(seed: int) -> None:
    generator = Generator(seed)
    names = (("s_web", "s"), ("s_db", "s"), ("odd", "s"), ("web", ""), ("1", ""))
    specs = [generator.service(name, stack) for name, stack in names]
    own = {"Name": "s_own", "Labels": {NAMESPACE_LABEL: "s"}}
    source = Source(
        services=[{"ID": spec["Name"], "Spec": spec} for spec in specs],
        networks=[network("s_default", "s"), network("s_own", "s"), network("own"), network("edge")],
        secrets=[{"Spec": own}],
        configs=[{"ID": "c", "Spec": own | {"Data": "eA=="}}],
    )
    before = copy.deepcopy(source)
    result = export(source)
    stacks = deployed(result).values()
    loaded = {spec["Name"]: normalised(spec) for stack in stacks for spec in stack.services}
    assert len(loaded) == len(specs)
    for spec in specs:
        assert loaded[spec["Name"]] == normalised(spec)
    assert [warning for stack in stacks for warning in stack.warnings] == []
    assert [note for note in result.notes if "left out" in note] == []
    assert source == before


def test_defaults_are_omitted_and_short_forms_used() -> None:
    labels = {NAMESPACE_LABEL: "s"}
    container = {
        "StopGracePeriod": 10**10,
        "Privileges": {"CredentialSpec": None, "NoNewPrivileges": False},
        "Mounts": [
            {"Type": "volume", "Source": "s_data", "Target": "/d", "VolumeOptions": {"Labels": labels}}
        ],
    }
    web = service(
        "s_web", container, {"Networks": [{"Target": "s_default", "Aliases": ["web"]}]}, Labels=labels,
        Mode={"Replicated": {"Replicas": 1}}, RollbackConfig={"Parallelism": 1, "Order": "stop-first"},
        UpdateConfig={"Parallelism": 1, "Delay": 90 * 10**9, "Monitor": 5 * 10**9},
        EndpointSpec={"Mode": "vip", "Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080}]},
    )  # fmt: skip
    result = export(Source(services=[web], networks=[network("s_default", "s")]))
    assert yaml.safe_load(result.files["stacks/s.yaml"]) == {
        "services": {
            "web": {
                "image": "app:1",
                "ports": ["8080:80"],
                "volumes": ["data:/d"],
                "deploy": {"labels": {"io.swarmpy.compose": "false"}, "update_config": {"delay": "1m30s"}},
            }
        },
        "networks": {"default": {}},
        "volumes": {"data": {}},
    }


@pytest.mark.parametrize(
    ("item", "field"),
    [
        (service(container={"Groups": ["7"]}), "TaskTemplate.ContainerSpec.Groups"),
        (service(container={"DNSConfig": {"Options": ["ndots:2"]}}), "TaskTemplate.ContainerSpec.DNSConfig.Options"),
        (service(container={"Privileges": {"NoNewPrivileges": True}}), "TaskTemplate.ContainerSpec.Privileges.NoNewPrivileges"),
        (service(container={"Mounts": [{"Type": "cluster", "Source": "v"}]}), "TaskTemplate.ContainerSpec.Mounts[0]"),
        (service(container={"Mounts": [{"Target": "/a", "VolumeOptions": {"NoCopy": True}}]}), "TaskTemplate.ContainerSpec.Mounts[0].VolumeOptions"),
        (service(container={"Configs": [{"ConfigName": "c", "Runtime": {}}]}), "TaskTemplate.ContainerSpec.Configs[0].ConfigName"),
        (service(container={"Env": ["BARE"]}), "TaskTemplate.ContainerSpec.Env"),
        (service(container={"Image": f"a@sha256:{'a' * 64}", "Labels": {"io.swarmpy.image": "pushed"}}), "TaskTemplate.ContainerSpec.Image"),
        (service(task={"Resources": {"MemorySwappiness": 0}}), "TaskTemplate.Resources.MemorySwappiness"),
        (service(task={"ContainerSpec": None, "Runtime": "plugin"}), "TaskTemplate.Runtime"),
        (service(task={"Placement": {"Constraints": ["node.id == ida"]}}), "TaskTemplate.Placement.Constraints"),
        (service(Mode={"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 4}}), "Mode.ReplicatedJob.MaxConcurrent"),
        (service(Labels={"<<": "a"}), "Labels"),
        (service(Labels={NAMESPACE_LABEL: "../../up"}), "Labels"),
        (service(FieldOfTheFuture={"A": 1}), "FieldOfTheFuture"),
    ],
)  # fmt: skip
def test_what_a_file_cannot_express_is_reported(item: Json, field: str) -> None:
    result = export(Source(services=[item], nodes=NODES))
    assert result.notes[-1].startswith(f"service app: {field}: ")
    assert set(deployed(result)) <= {"standalone"}


def test_services_start_on_the_nodes_with_their_volumes() -> None:
    def stateful(name: str, volume: str, replicas: int = 1, **options: str) -> Json:
        mount = {"Source": volume, "Target": "/d", "VolumeOptions": {"DriverConfig": {"Options": options}}}
        placement = {"Placement": {"Constraints": ["node.id!=idc"]}}
        return service(name, {"Mounts": [mount]}, placement, Mode={"Replicated": {"Replicas": replicas}})

    def task(
        name: str, slot: int, node: str, day: int, desired: str = "running", container: str = "c"
    ) -> Json:
        status = {"ContainerStatus": {"ContainerID": container}}
        return {"ServiceID": name, "Slot": slot, "NodeID": f"id{node}", "CreatedAt": f"2026-01-0{day}", "DesiredState": desired, "Status": status}  # fmt: skip

    services = [
        stateful("db", "d"),
        stateful("ring", "r{{.Task.Slot}}", 2),
        stateful("nfs", "n", type="nfs"),
        stateful("off", "o", 0),
    ]
    tasks = [
        task("db", 1, "c", 3, container=""), task("db", 1, "b", 2, "shutdown"), task("db", 1, "a", 1, "shutdown"),
        task("db", 2, "c", 1, "shutdown"), task("ring", 1, "b", 1), task("ring", 2, "a", 1), task("nfs", 1, "a", 1),
    ]  # fmt: skip
    result = export(Source(services=services, tasks=tasks, nodes=NODES))
    specs = deployed(result, first=True)["standalone"].services
    assert {spec["Name"]: spec["TaskTemplate"]["Placement"] for spec in specs} == {
        "db": {"Constraints": ["node.hostname!=c", "node.hostname==b"]},
        "ring": {"Constraints": ["node.hostname!=c", "node.labels.volumes.ring==true"], "MaxReplicas": 1},
        "nfs": {"Constraints": ["node.hostname!=c"]},
        "off": {"Constraints": ["node.hostname!=c"]},
    }
    label = "--label-add=volumes.ring=true"
    assert calls("nodes.sh", "a", "c") == [["node", "update", label, "--", "a"]]
    notes = "\n".join(result.notes)
    assert "service off: Mounts: no task shows which node has o" in notes
    assert "volume import --overwrite --node a r2 v.tar" in notes


def calls(script: str, *args: str) -> list[list[str]]:
    """Run a script with a `swarmpy` that records its arguments."""
    Path("swarmpy").write_text('#!/bin/sh\n[ "$2" = ls ] || { printf "%s\\0" "$@"; printf "\\1"; }\n')
    Path("swarmpy").chmod(0o755)
    env = {"PATH": f"{Path.cwd()}:{os.defpath}"}
    output = subprocess.run(["sh", script, *args], env=env, check=True, capture_output=True).stdout.decode()
    return [call.split("\0")[:-1] for call in output.split("\1")[:-1]]


def test_text_stays_text_in_scripts_and_file_names() -> None:
    names = ["esac", "-n", "..", "../up", "/abs", *TEXTS]
    labels = {"k": "".join(TEXTS)}
    nodes = [{"ID": name, "Description": {"Hostname": name}, "Spec": {"Labels": labels}} for name in names]
    data = base64.b64encode(b"\0\xff").decode()
    configs = [{"ID": name, "Spec": {"Name": name, "Labels": labels, "Data": data}} for name in names]
    deployed(export(Source(nodes=nodes, configs=configs)))
    assert calls("nodes.sh", *names) == [
        ["node", "update", f"--label-add=k={labels['k']}", "--", name] for name in names
    ]
    assert calls("setup.sh") == [
        ["config", "create", f"--label=k={labels['k']}", "--", name, f"configs/{file_name(name)}"]
        for name in sorted(names)
    ]
    assert [path.read_bytes() for path in Path("configs").iterdir()] == [b"\0\xff"] * len(names)


def test_a_network_that_two_stacks_use_is_created_by_the_script() -> None:
    uses = {"Networks": [{"Target": "a_net"}]}
    services = [service(f"{stack}_x", task=uses, Labels={NAMESPACE_LABEL: stack}) for stack in "ab"]
    options = {"encrypted": "", "com.docker.network.driver.overlay.vxlanid_list": "4097"}
    ipam = {"Config": [{"Subnet": "10.0.1.0/24", "Gateway": "10.0.1.1"}]}
    stacks = deployed(
        export(Source(services=services, networks=[network("a_net", "a", Options=options, IPAM=ipam)]))
    )
    assert [stack.networks for stack in stacks.values()] == [[], []]
    flags = [f"--label={NAMESPACE_LABEL}=a", "--driver=overlay", "--subnet=10.0.1.0/24", "--opt=encrypted="]
    assert calls("setup.sh") == [["network", "create", *flags, "--", "a_net"]]


def test_two_services_cannot_have_one_name() -> None:
    services = {"a": {"image": "x"}, "b": {"image": "x", "x-swarmpy-name": "s_a"}}
    Path("compose.yaml").write_text(json.dumps({"services": services}))
    with pytest.raises(compose.ComposeError, match=r"compose.yaml:1: service .s_a. is also defined"):
        compose.convert(compose.load([], environ={}), "s")


def test_depends_on_follows_a_renamed_service() -> None:
    services = {"a": {"image": "x", "depends_on": {"b": {}}}, "b": {"image": "x", "x-swarmpy-name": "db"}}
    Path("compose.yaml").write_text(json.dumps({"services": services}))
    _, dependent = compose.convert(compose.load([], environ={}), "s").services
    assert dependent["Labels"]["io.swarmpy.depends-on"].partition(":")[0] == "db"


def test_a_pushed_image_keeps_its_id() -> None:
    container = {"Image": f"app:latest@sha256:{'a' * 64}", "Labels": {"io.swarmpy.image": "pushed"}}
    result = export(Source(services=[service(container=container)]))
    (spec,) = deployed(result)["standalone"].services
    loaded = spec["TaskTemplate"]["ContainerSpec"]
    assert (loaded["Image"], loaded["Labels"].get("io.swarmpy.image")) == (container["Image"], "pushed")
    tag = engine_tag("a" * 64)
    for command in (f"save -o image.tar {tag}", f"tag {tag} app:latest", "swarmpy image push app:latest"):
        assert command in result.notes[-1]


@pytest.mark.parametrize(
    ("cluster", "command"),
    [
        ({"Spec": {"Dispatcher": {"HeartbeatPeriod": 30 * 10**9}}}, "swarm update --dispatcher-heartbeat=30s"),
        ({"Spec": {"CAConfig": {"NodeCertExpiry": 86400 * 10**9}}}, "swarm update --cert-expiry=24h"),
        ({"Spec": {"Orchestration": {"TaskHistoryRetentionLimit": 0}}}, "swarm update --task-history-limit=0"),
        ({"Spec": {"EncryptionConfig": {"AutoLockManagers": True}}}, "swarm update --autolock=true"),
        ({"Spec": {"Labels": {"io.swarmpy.volume-affinity": "none"}}}, "swarm update --volume-affinity=none"),
        ({"DefaultAddrPool": ["10.8.0.0/16", "10.9.0.0/16"]}, "init --default-addr-pool=10.8.0.0/16 --default-addr-pool=10.9.0.0/16"),
        ({"SubnetSize": 26}, "init --default-addr-pool-mask-length=26"),
        ({"DataPathPort": 7789}, "init --data-path-port=7789"),
    ],
)  # fmt: skip
def test_a_cluster_setting_is_reported_with_its_flag(cluster: Json, command: str) -> None:
    (note,) = export(Source(cluster=cluster)).notes
    assert note.endswith(f"'swarmpy {command}'")
