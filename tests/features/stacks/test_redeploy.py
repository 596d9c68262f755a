"""Redeployments: the output names every change, and every difference from the file that remains."""

import json
import random
import re

import msgspec
import pytest
from msgspec.structs import replace

from swarmpy.features.stacks.cli import report
from swarmpy.features.stacks.plan.deploy import StackError
from swarmpy.features.stacks.plan.deploy.model import render_step
from swarmpy.model.commands import CreateFile, CreateService, RemoveService
from swarmpy.model.kinds import REGISTRY, SECRET
from swarmpy.model.labels import NAMESPACE_LABEL, volumes
from swarmpy.model.lifecycle import NodeState
from swarmpy.state.changes import Put
from tests.features.stacks.harness import StackHarness, file, network, service
from tests.sim.selection import sample

MAY_RENAME = {"io.swarmpy.leave-volume": "data-a,data-b,data-c"}
VOLUME = {"Type": "volume", "Source": "data", "Target": "/data"}
OTHER = {NAMESPACE_LABEL: "other"}


def uses(kind, *names):
    return {f"{kind.title()}s": [{f"{kind.title()}Name": name, "File": {"Name": name}} for name in names]}


def ports(*numbers, mode="ingress"):
    return {"Ports": [{"TargetPort": 80, "PublishedPort": number, "PublishMode": mode} for number in numbers]}


def generate(rng):
    """Return the arguments of `deploy` for a valid stack. Few names and values make two stacks overlap."""

    def some(items, chance=0.75):
        return [item for item in items if rng.random() < chance]

    settings = [("Internal", True), ("Attachable", True), ("Options", {"encrypted": ""})]
    networks = {name: network(name, **dict(some(settings, 0.15))) for name in some(["front", "back"])}
    files = {kind: some([f"{kind}1", f"{kind}2"]) for kind in ("secret", "config")}
    numbers, services = rng.sample(range(8000, 8003), 3), {}
    for name, number in zip("abc", numbers, strict=True):
        if rng.random() < 0.85:
            container = uses("secret", *some(files["secret"])) | uses("config", *some(files["config"]))
            needs = some(services, 0.2)
            services[name] = service(
                name,
                rng.choice([1, 1, 1, 1, 2, 2, None]),
                networks=some(networks),
                mounts=some([VOLUME | {"Source": f"data-{name}"}], 0.5),
                container=container | {"Env": some(["A=1"])},
                labels=MAY_RENAME | ({"io.swarmpy.depends-on": ",".join(needs)} if needs else {}),
                EndpointSpec=ports(*some([number])),
                UpdateConfig={"FailureAction": rng.choice(["pause", "pause", "rollback"])},
            )
    defined = tuple(
        file(kind, name, rng.choice([b"1", b"1", b"2"])) for kind in files for name in files[kind]
    )
    return services.values(), {"networks": tuple(networks.values()), "files": defined}


def contents(state):
    """Describe each object by `KIND NAME` without IDs, so that two clusters can be compared."""
    described = {}
    for kind in ("network", "secret", "config", "service"):
        for name in {item.name for item in state.table(REGISTRY[kind])} - {"ingress"}:
            item = state.named(REGISTRY[kind], name)
            text = msgspec.json.encode(item.view).decode() + repr(getattr(item, "data", ""))
            for one in state.networks:
                text = text.replace(one.id, one.name)
            for one in (*state.table(REGISTRY["secret"]), *state.table(REGISTRY["config"])):
                text = text.replace(one.id, repr(one.data))
            described[f"{kind} {name}"] = (item.id, text)
    return described


def differing(one, other, part=slice(None)):
    return {key for key in one.keys() | other.keys() if one.get(key, ())[part] != other.get(key, ())[part]}


def printed(steps, capsys):
    """Return the objects that the CLI reports as changed, and as still different."""
    sent = msgspec.json.decode(msgspec.json.encode([render_step(step) for step in steps]))
    report.print_steps(sent)
    report.print_outcome("s", sent)
    output = capsys.readouterr().out
    changed = set(re.findall(r"^(?:Creating|Updating|Removing) (\w+ \w+)", output, re.MULTILINE))
    remaining = set(re.findall(r"\w+ \w+", output.partition("still differs from the file:")[2]))
    assert ("up to date" in output) == (not changed and not remaining)
    return changed, remaining


@pytest.mark.parametrize("seed", sample(range(60), *range(15)))
def test_output_names_exactly_the_changes_and_the_remaining_differences(seed, capsys):
    rng, stage, fresh = random.Random(seed), StackHarness(), StackHarness()
    for one in (stage, fresh):  # `auto` refuses a second replica on a volume
        one.put(Put(replace(one.state.cluster, spec=json.dumps({"Labels": {volumes.LABEL: "preferred"}}))))
    services, fields = generate(rng)
    stage.deploy(*services, **fields)
    services, fields = generate(rng)
    fresh.deploy(*services, **fields)
    prune, recreate = rng.random() < 0.6, rng.random() < 0.6
    flags = {"prune": prune, "prune_files": prune, "recreate": recreate}
    before, state, wanted = contents(stage.state), stage.state, contents(fresh.state)
    try:
        steps = stage.deploy(*services, **fields, **flags)
    except StackError as error:
        assert stage.state is state
        assert not (prune and recreate), error  # noqa: PT017 - most seeds raise nothing
        flags = dict.fromkeys(flags, True)
        steps = stage.deploy(*services, **fields, **flags)
    changed, remaining = printed(steps, capsys)
    after = contents(stage.state)
    assert changed == differing(before, after)
    assert remaining == differing(wanted, after, slice(1, None))
    assert {volume.id for volume in state.volumes} <= {volume.id for volume in stage.state.volumes}
    for spec in map(json.loads, fields["networks"]):
        view = stage.state.network_named(spec["Name"]).view
        assert view.internal >= ("Internal" in spec)
        assert view.encrypted >= ("Options" in spec)
    again = stage.deploy(*services, **fields, **flags)
    assert {step.kind for step in again if step.command} <= {"secret", "config"}  # kept for a rollback


@pytest.mark.parametrize("setting", [{"Internal": True}, {"Options": {"encrypted": ""}}])
def test_missing_protection_fails_until_the_network_is_recreated(setting):
    stage, db = StackHarness(), service("db", networks=["net"], mounts=[VOLUME])
    stage.deploy((db[0], "credentials"), networks=(network("net"),))
    home = stage.nodes_of("db")
    with pytest.raises(StackError, match=r"it is not (internal|encrypted).*--recreate"):
        stage.deploy(db, networks=(network("net", **setting),))
    steps = stage.deploy(db, networks=(network("net", **setting),), recreate=True)
    assert [f"{step.action} {step.name}" for step in steps] == [
        "remove db",
        "remove net",
        "create net",
        "create db",
    ]
    assert (stage.nodes_of("db"), stage.state.service_named("db").auth) == (home, "credentials")


def test_recreate_refuses_to_lose_data_or_to_run_a_task_twice():
    stage, everywhere = StackHarness(), service("db", None)
    stage.deploy(service("db"))
    with pytest.raises(StackError, match=r"replicated to global.*--recreate"):
        stage.deploy(everywhere)
    [task] = stage.state.tasks
    stage.put(Put(replace(task, status=replace(task.status, image_volumes=("/var/lib/db",)))))
    with pytest.raises(StackError, match="would delete its anonymous volume at /var/lib/db"):
        stage.deploy(everywhere, recreate=True)
    stage.put(Put(task))
    stage.set_node(stage.nodes_of("db")[0], state=NodeState.DOWN)
    with pytest.raises(StackError, match="is down and may still run its task"):
        stage.deploy(everywhere, recreate=True)


def test_recreate_leaves_services_outside_the_file_alone():
    stage = StackHarness()
    stage.deploy(networks=(network("net"),))
    stage.submit(CreateService(id="x", spec=service("foreign", networks=["net"], labels=OTHER)[0]))
    with pytest.raises(StackError, match="service foreign, which is not in the file, uses it"):
        stage.deploy(networks=(network("net", Attachable=True),), recreate=True)


@pytest.mark.parametrize("mode", ["ingress", "host"])
@pytest.mark.parametrize("labels", [{}, {"io.swarmpy.depends-on": "db"}])
@pytest.mark.parametrize("count", [2, 3])
def test_services_rotate_their_ports(mode, labels, count):
    stage, pin = StackHarness(), ["node.hostname==w1"]
    for shift in (0, 1):
        wanted = {f"s{index}": ports(8000 + (index + shift) % count, mode=mode) for index in range(count)}
        services = [service(key, labels=labels, constraints=pin, EndpointSpec=wanted[key]) for key in wanted]
        stage.deploy(service("db"), *services)
        for name, endpoint in wanted.items():
            [task] = stage.running(stage.state.service_named(name).id)
            assert json.loads(task.endpoint) == endpoint


def test_two_services_still_cannot_have_one_port():
    stage = StackHarness()
    stage.deploy(service("a", EndpointSpec=ports(80)), service("b", EndpointSpec=ports(81)))
    with pytest.raises(StackError, match="already in use"):
        stage.deploy(service("a", EndpointSpec=ports(81)), service("b", EndpointSpec=ports(81)))


def test_prune_removes_only_the_files_that_nothing_needs():
    stage, names = StackHarness(), ("unused", "external", "foreign", "rollback")
    rolls_back = {"UpdateConfig": {"FailureAction": "rollback"}}
    web = service("web", container=uses("secret", "rollback"), **rolls_back)
    stage.deploy(web, files=tuple(file("secret", name) for name in names))
    reference = {
        "SecretName": "foreign",
        "SecretID": stage.state.named(SECRET, "foreign").id,
        "File": {"Name": "f"},
    }
    stage.submit(
        CreateService(id="x", spec=service("x", labels=OTHER, container={"Secrets": [reference]})[0])
    )

    def prune(**flags):
        stage.deploy(
            service("web", **rolls_back), prune=True, declared=frozenset({"secret/external"}), **flags
        )
        return {secret.name for secret in stage.state.table(SECRET)}

    assert prune(prune_files=True) == {"external", "foreign", "rollback"}
    stage.submit(RemoveService(service="x"))
    assert prune() == {"external", "foreign", "rollback"}
    assert prune(prune_files=True) == {"external"}


def test_secret_of_another_stack_is_not_taken_over():
    stage = StackHarness()
    _, spec, data = file("secret", "key", labels=OTHER)
    stage.submit(CreateFile(kind="secret", id="key", spec=spec, data=data))
    step, _ = stage.deploy(service("web", container=uses("secret", "key")), files=(file("secret", "key"),))
    assert "belongs to stack other" in step.remaining[0]
    assert stage.state.named(SECRET, "key").view.labels == OTHER


def test_volume_that_ignores_its_definition_is_named_by_every_deployment():
    stage = StackHarness()
    options = {"DriverConfig": {"Name": "local", "Options": {"type": "none", "o": "bind", "device": "/mnt"}}}
    stage.deploy(service("db", mounts=[VOLUME | {"VolumeOptions": options}]))
    stage.put(*(Put(replace(volume, options={})) for volume in stage.state.volumes))
    for _ in range(2):
        [step] = stage.deploy(service("db", mounts=[VOLUME | {"VolumeOptions": options}]), recreate=True)
        assert ["volume data already exists" in text for text in step.remaining] == [True]
