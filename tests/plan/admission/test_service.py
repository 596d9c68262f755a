"""Admission of services: stored form, spec versions, validation and error messages."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.model.commands import CreateService, RemoveService, UpdateService
from swarmpy.model.errors import (
    AlreadyExists,
    ClusterError,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    OutOfSequence,
    Unimplemented,
    Unknown,
)
from swarmpy.model.objects import Service, UpdateStatus
from swarmpy.plan.admission import service
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

NOW = 1_700_000_000_000_000_000
KEY = "s" * 25


def spec(**parts: Any) -> dict[str, Any]:
    return {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "nginx"}}, **parts}


def container(**parts: Any) -> dict[str, Any]:
    return spec(TaskTemplate={"ContainerSpec": {"Image": "nginx", **parts}})


def task(**parts: Any) -> dict[str, Any]:
    return spec(TaskTemplate={"ContainerSpec": {"Image": "nginx"}, **parts})


def port(**parts: Any) -> dict[str, Any]:
    return {"TargetPort": 80, "PublishMode": "host", **parts}


def create(state: ClusterState, raw: object, key: str = KEY, auth: str = "") -> ClusterState:
    command = CreateService(id=key, spec=json.dumps(raw), auth=auth, fallback_name="calm_noether")
    changes, result = service.create(NOW, state, command)
    assert result.id == key
    return state.with_changes(changes, state.version + 5, NOW)


def update(state: ClusterState, raw: object, **parts: Any) -> ClusterState:
    command = UpdateService(
        service=KEY, version=parts.pop("version", state.services[KEY].version), spec=json.dumps(raw), **parts
    )
    changes, _ = service.update(NOW, state, command)
    return state.with_changes(changes, state.version + 5, NOW)


def stored_service(state: ClusterState) -> Service:
    return state.services[KEY]


def test_ineffective_placement_causes_warnings() -> None:
    """Such constraints are refused when they are added, but an earlier version may have stored them."""
    placement = {
        "Constraints": ["node.label.zone==b", "node.role==worker", "node.ip!=x", "node.labels.a==b"],
        "Preferences": [{"Spread": {"SpreadDescriptor": item}} for item in ("rack", "node.labels.rack", "engine.labels.x")],
    }  # fmt: skip
    task = {"ContainerSpec": {"Image": "web:1"}, "Placement": placement}
    stored = Service(id="s", name="web", spec=json.dumps({"Name": "web", "TaskTemplate": task}))
    state = ClusterState().with_changes([Put(stored)], 5, 1)
    changed = UpdateService(service="s", version=5, spec=stored.spec, auth_from="spec")
    assert service.update(1, state, changed)[1].warnings == (
        "no node will ever satisfy the constraint node.label.zone==b: use node.labels.zone instead of "
        "node.label.zone",
        "no node will ever satisfy the constraint node.ip!=x: correct the address in node.ip!=x: it must "
        "be an IP address or a subnet",
        "the placement preference spread=rack has no effect: tasks are spread over node.labels.NAME or "
        "engine.labels.NAME only",
    )


def test_stored_form() -> None:
    raw = json.loads(stored_service(create(ClusterState(), spec(Labels=None, Extra=[1, {"a": None}]))).spec)
    assert raw == {
        "Name": "web",
        "Labels": {},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "nginx", "DNSConfig": {}, "Isolation": "default"},
            "Resources": {"Limits": {}, "Reservations": {}},
            "ForceUpdate": 0,
            "Runtime": "container",
        },
        "Extra": [1, {}],
        "Mode": {"Replicated": {"Replicas": 1}},
    }


def test_normalisation_is_idempotent() -> None:
    once = stored_service(create(ClusterState(), spec(Mode={"Global": {}}))).spec
    assert stored_service(create(ClusterState(), json.loads(once))).spec == once


def test_scaling_and_labels_keep_spec_version() -> None:
    state = create(ClusterState(), spec())
    first = stored_service(state).spec_version
    for parts in (
        {"Mode": {"Replicated": {"Replicas": 9}}},
        {"Labels": {"a": "b"}},
        {"UpdateConfig": {"Parallelism": 2}},
    ):
        state = update(state, spec(**parts))
        assert stored_service(state).spec_version == first
    state = update(state, container(Env=["A=b"]))
    second = stored_service(state).spec_version
    assert second > first
    state = update(state, {**container(Env=["A=b"]), "EndpointSpec": {"Ports": [port(PublishedPort=8080)]}})
    assert stored_service(state).spec_version > second


def test_port_extensions_survive_scaling_by_docker_clients() -> None:
    """Otherwise a database published on an internal address would be exposed on all addresses."""
    known = port(PublishedPort=5432, HostIP="10.1.0.5")
    state = create(ClusterState(), spec(EndpointSpec={"Ports": [known, port(PublishedPort=80)]}))
    sent = [port(PublishedPort=5432), port(PublishedPort=80)]
    scaled = update(state, spec(EndpointSpec={"Ports": sent}, Mode={"Replicated": {"Replicas": 5}}))
    assert [item.host_ip for item in stored_service(scaled).view.ports] == ["10.1.0.5", ""]
    assert stored_service(scaled).spec_version == stored_service(state).spec_version
    sent[0] |= {"HostIP": "", "Source": ""}
    assert [
        item.host_ip for item in stored_service(update(state, spec(EndpointSpec={"Ports": sent}))).view.ports
    ] == [
        "",
        "",
    ]


def test_two_updates_in_one_batch_have_different_versions() -> None:
    state = create(ClusterState(), spec())
    versions = {stored_service(state).spec_version}
    for value in "abc":
        command = UpdateService(
            service=KEY, version=stored_service(state).version, spec=json.dumps(container(User=value))
        )
        state = state.with_changes(service.update(NOW, state, command)[0])  # a draft keeps its version
        versions.add(stored_service(state).spec_version)
    assert len(versions) == 4


def test_manual_rollback_swaps_and_swaps_back() -> None:
    old = create(ClusterState(), spec(), auth="one")
    new = update(old, container(User="x"), auth="two")
    back = update(new, container(User="x"), rollback="previous")
    for field in ("spec", "spec_version", "auth"):
        assert getattr(stored_service(back), field) == getattr(stored_service(old), field)
        assert getattr(stored_service(back), f"previous_{field}") == getattr(stored_service(new), field)
    assert stored_service(back).update is not None
    assert stored_service(back).update.state == "rollback_started"  # type: ignore[union-attr]
    again = update(back, spec(), rollback="previous")
    assert stored_service(again).spec == stored_service(new).spec


def test_scaling_during_update_keeps_rollback_target() -> None:
    old = create(ClusterState(), spec(), auth="one")
    new = update(old, container(User="x"))
    status = UpdateStatus(state="updating", started_at=NOW)
    under_way = new.with_changes([Put(replace(stored_service(new), update=status))], new.version + 1, NOW)
    scaled = update(under_way, {**container(User="x"), "Mode": {"Replicated": {"Replicas": 5}}})
    assert (stored_service(scaled).previous_spec, stored_service(scaled).previous_spec_version) == (
        stored_service(old).spec,
        stored_service(old).spec_version,
    )
    done = update(new, {**container(User="x"), "Mode": {"Replicated": {"Replicas": 5}}})
    assert stored_service(done).previous_spec == stored_service(new).spec


def test_auth_is_kept_unless_given() -> None:
    state = update(create(ClusterState(), spec(), auth="one"), spec(), auth="two")
    assert stored_service(update(state, spec())).auth == "two"
    assert stored_service(update(state, spec(), auth_from="previous-spec")).auth == "one"
    with pytest.raises(FailedPrecondition, match="does not have a previous spec"):
        update(create(ClusterState(), spec()), spec(), auth_from="previous-spec")


def test_conflicts_with_cluster_state_are_rejected() -> None:
    state = create(ClusterState(), spec())
    with pytest.raises(
        AlreadyExists, match="name conflicts with an existing object: service WEB already exists"
    ):
        create(state, spec(Name="WEB"), key="t" * 25)
    with pytest.raises(OutOfSequence, match="update out of sequence"):
        update(state, spec(), version=stored_service(state).version - 1)
    with pytest.raises(Unimplemented, match="renaming services is not supported"):
        update(state, spec(Name="other"))
    with pytest.raises(Unimplemented, match="service mode change is not allowed"):
        update(state, spec(Mode={"Global": {}}))
    with pytest.raises(FailedPrecondition, match="does not have a previous spec"):
        update(state, spec(), rollback="previous")
    with pytest.raises(NotFound, match="service nope not found"):
        service.remove(NOW, state, RemoveService(service="nope"))
    changes, _ = service.remove(NOW, state, RemoveService(service=KEY))
    assert create(state.with_changes(changes, 99, NOW), spec(), key="t" * 25).service_named("web")


GPU = {"Kind": "gpu", "Value": "UUID2"}


@pytest.mark.parametrize(
    ("raw", "kind", "text"),
    [
        (spec(Name="a.b"), InvalidArgument, "name must be valid as a DNS name component"),
        (spec(Name="a" * 64), InvalidArgument, "name must be 63 characters or fewer"),
        (spec(Name="-a"), InvalidArgument, "DNS name component"),
        (spec(TaskTemplate={}), InvalidArgument, "mismatched Runtime"),
        (container(Image=""), InvalidArgument, "ContainerSpec: image reference must be provided"),
        (container(Image="UPPER"), InvalidArgument, '"UPPER" is not a valid repository/tag'),
        (container(Image="a b"), InvalidArgument, "not a valid repository/tag"),
        (container(Image="a" * 64), InvalidArgument, "not a valid repository/tag"),
        (task(Resources={"Limits": {"NanoCPUs": 999_999}}), InvalidArgument, "Must be at least 0.001"),
        (task(Resources={"Reservations": {"MemoryBytes": 4 * 2**20 - 1}}), InvalidArgument, "at least 4MiB"),
        (task(Resources={"SwapBytes": 0}), InvalidArgument, "memory swap provided, but no memory-limit"),
        (task(Resources={"SwapBytes": -2}), InvalidArgument, "invalid memory swap -2"),
        (task(Resources={"MemorySwappiness": 101}), InvalidArgument, "invalid memory swappiness 101"),
        (
            task(Resources={"Reservations": {"GenericResources": [{}]}}),
            InvalidArgument,
            "must be either a Discrete",
        ),
        (
            task(
                Resources={"Reservations": {"GenericResources": [{"NamedResourceSpec": GPU | {"Value": ""}}]}}
            ),
            InvalidArgument,
            "must be either a Discrete",
        ),
        (task(RestartPolicy={"Condition": "x"}), InvalidArgument, 'invalid RestartCondition: "x"'),
        (task(RestartPolicy={"Delay": -1}), InvalidArgument, "restart-delay cannot be negative"),
        (task(Placement={"Constraints": ["node.role"]}), Unknown, "constraint expected one operator"),
        (task(Placement={"Constraints": ["?==x"]}), Unknown, "key '?' is invalid"),
        (task(Placement={"Preferences": [{}]}), InvalidArgument, "must be spread=LABEL"),
        (task(Runtime="plugin"), Unimplemented, "plugin services are not supported"),
        (task(Runtime="attachment"), InvalidArgument, "unsupported runtime"),
        (task(Networks=[{"Target": "n"}]), NotFound, "network n not found"),
        (spec(Networks=[{"Target": "n"}]), NotFound, "network n not found"),
        (task(Networks=[{"Target": "none"}, {"Target": "host"}]), InvalidArgument, "cannot be combined"),
        (
            task(Networks=[{"Target": "host"}, {"Target": "bridge"}]),
            InvalidArgument,
            "cannot be combined with other networks",
        ),
        (task(Networks=[{"Target": "host"}, {"Target": "host"}]), InvalidArgument, "more than once"),
        (
            task(Networks=[{"Target": "host"}]) | {"EndpointSpec": {"Ports": [{"TargetPort": 80}]}},
            InvalidArgument,
            "uses the node's ports directly",
        ),
        (container(Secrets=[{}]), InvalidArgument, "malformed secret reference"),
        (container(Configs=[{}]), InvalidArgument, "malformed config reference"),
        (container(Privileges={"CredentialSpec": {"Config": "x"}}), Unimplemented, "Windows"),
        (container(Privileges={"Seccomp": {"Mode": "none"}}), InvalidArgument, "invalid seccomp mode 'none'"),
        (
            container(Privileges={"Seccomp": {"Mode": "custom"}}),
            InvalidArgument,
            "must be specified together",
        ),
        (container(Privileges={"Seccomp": {"Profile": "{}"}}), InvalidArgument, "base64"),
        (container(Privileges={"AppArmor": {"Mode": "custom"}}), InvalidArgument, "invalid AppArmor mode"),
        (container(Isolation="hyperv"), Unimplemented, "Windows"),
        (container(Env=["A={{.Nope}}"]), InvalidArgument, "Nope"),
        (
            container(Mounts=[{"Target": "/a"}, {"Target": "/a"}]),
            InvalidArgument,
            "duplicate mount point: /a",
        ),
        (container(Mounts=[{"Target": "a"}]), InvalidArgument, "must be an absolute path"),
        (
            container(Mounts=[{"Type": "bind", "Source": "a", "Target": "/a"}]),
            InvalidArgument,
            "bind mount source",
        ),
        (container(Mounts=[{"Type": "npipe", "Target": "/a"}]), Unimplemented, "npipe"),
        (
            container(Healthcheck={"Interval": 5}),
            InvalidArgument,
            "Interval in HealthConfig cannot be less than 1ms",
        ),
        (
            container(Healthcheck={"Retries": -1}),
            InvalidArgument,
            "Retries in HealthConfig cannot be negative",
        ),
        (spec(Mode={"Replicated": {}, "Global": {}}), InvalidArgument, "must specify only one service mode"),
        (
            spec(Mode={"Replicated": {"Replicas": -1}}),
            InvalidArgument,
            "Number of replicas must be non-negative",
        ),
        (
            spec(Mode={"Replicated": {"Replicas": 10**9}}),
            InvalidArgument,
            "exceed the limit of 100000 per service",
        ),
        (spec(Mode={"ReplicatedJob": {"MaxConcurrent": -1}}), InvalidArgument, "must be from 0 to"),
        (
            spec(Mode={"GlobalJob": {}}, UpdateConfig={}),
            InvalidArgument,
            "Jobs may not have an update config",
        ),
        (
            spec(UpdateConfig={"MaxFailureRatio": 1.5}),
            InvalidArgument,
            "update-maxfailureratio cannot be less than 0",
        ),
        (
            spec(RollbackConfig={"FailureAction": "rollback"}),
            InvalidArgument,
            "cannot be rolled back: use pause",
        ),
        (spec(UpdateConfig={"Order": "x"}), InvalidArgument, "unrecognized update order x"),
        (
            spec(EndpointSpec={"Ports": [{"TargetPort": 80}]}),
            FailedPrecondition,
            "no ingress network is present",
        ),
        (spec(EndpointSpec={"Mode": "dnsrr", "Ports": [{"TargetPort": 80}]}), InvalidArgument, "dnsrr mode"),
        (
            spec(EndpointSpec={"Ports": [port(PublishedPort=1), port(PublishedPort=1)]}),
            InvalidArgument,
            "EndpointSpec: duplicate published ports provided",
        ),
        (spec(EndpointSpec={"Ports": [port(TargetPort=0)]}), InvalidArgument, "invalid target port 0"),
        (spec(EndpointSpec={"Mode": "x"}), InvalidArgument, 'invalid resolution mode: "x"'),
        *(
            (
                spec(EndpointSpec={"Ports": [{"TargetPort": 80, "HostIP": neither}]}),
                InvalidArgument,
                f"invalid host_ip {neither!r}: must be an IP address or a network interface name",
            )
            for neither in ("192.0.2.999", "[192.0.2.1]", "..", "eth0:1", "a/b", "a b", "sixteen-letters0")
        ),
        (
            spec(EndpointSpec={"Ports": [{"TargetPort": 80, "HostIP": "fe80::1"}]}),
            InvalidArgument,
            "host_ip fe80::1: the routing mesh does not support link-local addresses",
        ),
        (
            spec(EndpointSpec={"Ports": [{"TargetPort": 80, "HostIP": "2001:db8::1%eth0"}]}),
            InvalidArgument,
            "the routing mesh does not support link-local addresses",
        ),
        (
            spec(EndpointSpec={"Ports": [{"TargetPort": 80, "HostIP": "::ffff:192.0.2.1"}]}),
            InvalidArgument,
            "write it as 192.0.2.1",
        ),
        *(
            (
                spec(EndpointSpec={"Ports": [{"TargetPort": 80, "HostIP": nobodys}]}),
                InvalidArgument,
                "omit host_ip to publish on all",
            )
            for nobodys in ("::", "0.0.0.0", "224.0.0.1", "ff02::1", "255.255.255.255")
        ),
        (
            spec(EndpointSpec={"Ports": [{"TargetPort": 80, "Source": "x"}]}),
            InvalidArgument,
            "invalid port source 'x': must be preserve, snat or local",
        ),
        (
            spec(EndpointSpec={"Ports": [port(Source="snat")]}),
            InvalidArgument,
            "preserves the client address: omit source",
        ),
        *(
            (
                spec(EndpointSpec={"Ports": [{"TargetPort": 80, "Protocol": "sctp", "Source": source}]}),
                InvalidArgument,
                f"source={source} is not supported for SCTP",
            )
            for source in ("preserve", "local")
        ),
        *(
            (
                spec(Labels={"io.swarmpy.drain-delay": text}),
                InvalidArgument,
                f"invalid label io.swarmpy.drain-delay={text}: must be a number of seconds from 0 to 3600",
            )
            for text in ("10s", "", "-1", "nan", "3601")
        ),
        *(
            (
                spec(Labels={"io.swarmpy.listen-wait": text}),
                InvalidArgument,
                f"invalid label io.swarmpy.listen-wait={text}: must be a duration from 0s (do not wait) to "
                "1h",
            )
            for text in ("10", "", "-1s", "ten", "1h1s", "1d")
        ),
        (spec(Labels={"a": 1}), InvalidArgument, r"$.Labels"),
        ([], InvalidArgument, "invalid ServiceSpec"),
    ],
)
def test_invalid_spec_is_rejected(raw: object, kind: type[ClusterError], text: str) -> None:
    with pytest.raises(kind) as refused:
        create(ClusterState(), raw)
    assert text in refused.value.message


@pytest.mark.parametrize(
    "raw",
    [
        container(Image="registry.example.com:5000/a/b_c:v1.2@sha256:" + "a" * 64),
        container(Image="[::1]:5000/x"),
        container(Image="localhost/a--b"),
        container(Privileges={"NoNewPrivileges": True, "Seccomp": {"Mode": "default"}}),
        task(Resources={"SwapBytes": -1, "MemorySwappiness": 0}),
        container(Privileges={"CredentialSpec": None, "SELinuxContext": {}, "NoNewPrivileges": False}),
        container(Env=["A={{.Node.Hostname}}"], Mounts=[{"Source": "v{{.Task.Slot}}", "Target": "/x"}]),
        container(
            Mounts=[{"Type": "tmpfs", "Target": "/t"}, {"Type": "bind", "Source": "/a", "Target": "/b"}]
        ),
        task(Placement={"Constraints": ["node.labels.a != b"], "MaxReplicas": 2}),
        task(Resources={"Limits": {"NanoCPUs": 1_000_000, "MemoryBytes": 6 * 2**20}}),
        spec(Mode={"Global": {}}, UpdateConfig={"FailureAction": "pause", "Parallelism": 0, "Monitor": 1}),
        spec(
            EndpointSpec={
                "Mode": "vip",
                "Ports": [port(PublishedPort=53), port(PublishedPort=53, Protocol="udp")],
            }
        ),
        spec(Labels={"io.swarmpy.drain-delay": "0.5"}),
        *(spec(Labels={"io.swarmpy.listen-wait": text}) for text in ("0", "0s", "1m30s", "1h", "2.5s")),
        spec(EndpointSpec={"Ports": [port(HostIP="::1"), port(HostIP="192.0.2.1", PublishedPort=80)]}),
        spec(Name="a_b-c", Mode={"Replicated": {"Replicas": 0}}),
    ],
)
def test_valid_spec_is_admitted(raw: object) -> None:
    assert stored_service(create(ClusterState(), raw)).created_at == NOW


def test_host_ports_may_repeat_across_services() -> None:
    raw = {"Ports": [port(PublishedPort=80)]}
    state = create(ClusterState(), spec(EndpointSpec=raw))
    assert len(create(state, spec(Name="b", EndpointSpec=raw), key="t" * 25).services) == 2


@given(st.text(max_size=70))
def test_name_validation_matches_swarm(name: str) -> None:
    valid = (
        0 < len(name) <= 63
        and all(c.isascii() and (c.isalnum() or c in "-_") for c in name)
        and name[0].isalnum()
        and name[-1].isalnum()
    )
    try:
        create(ClusterState(), spec(Name=name))
        admitted = True
    except InvalidArgument:
        admitted = False
    assert admitted == (valid or name == "")  # an unnamed service gets a generated name


def test_port_protocol_and_mode_are_lowercased() -> None:
    """Docker accepts any case, and some client libraries send upper case."""
    ports = [{"TargetPort": 80, "PublishedPort": 80, "Protocol": "TCP", "PublishMode": "Host"}]
    state = create(ClusterState(), spec(EndpointSpec={"Ports": ports}))
    kept = json.loads(stored_service(state).spec)["EndpointSpec"]["Ports"]
    assert kept == [{"TargetPort": 80, "PublishedPort": 80, "Protocol": "tcp", "PublishMode": "host"}]
    ports[0]["Protocol"] = "Udp"
    assert stored_service(update(state, spec(EndpointSpec={"Ports": ports}))).ports[0].protocol == "udp"
