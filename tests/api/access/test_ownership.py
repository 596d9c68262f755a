"""What a deployer cannot take from another stack, or from an admin's settings in its own."""

from typing import Any

import pytest
from msgspec.structs import replace

from swarmpy.features.stacks.plan.releases import execution, steps
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.errors import InvalidArgument, PermissionDenied
from swarmpy.model.grants import KINDS
from swarmpy.model.objects import Release, User
from swarmpy.model.specs import compact_json
from swarmpy.state.changes import Put
from tests.api.access.calls import accepted, create, refused
from tests.api.access.conftest import (
    CREDENTIALS,
    PASSWORD,
    STACK,
    Team,
    container,
    deploy,
    encoded,
    image,
    named,
    service,
    update,
)
from tests.api.access.spec_patches import BIND, ROUTES, label, mount, port, task, volume
from tests.plan.leader import admit

ROLLBACK = "/swarmpy/v1/stacks/shop/rollback"


def start_tasks(team: Team) -> None:
    """Let tasks start, and record their volumes, although no node answers a survey."""
    team.admin.control.evolve([Put(replace(one, volumes_surveyed=True)) for one in team.state.tasks])
    team.admin.control.settle()


def container_of(team: Team, name: str = "shop_web") -> Any:
    return team.state.service_named(name).view.task_template.container


# ---- names and labels


async def test_labels_and_names(team: Team) -> None:
    accepted(await create(team.ci, "shop_web"))
    before = team.state
    refused(await create(team.ci, "billing_web"), "not in a stack of user ci")
    refused(await create(team.ci, "billing_web", stack="shop"), "must be named shop_NAME")
    refused(await create(team.ci, "billing_db", stack="shop"), "must be named shop_NAME")
    refused(await team.ci.call("POST", "/services/create", container(Image="nginx")), "not in a stack")
    refused(await update(team.ci, "shop_web", label(STACK, "billing")), "not in a stack")
    refused(await deploy(team.ci, Services=[service("shop_x", stack="billing")]), "must be shop")
    refused(await deploy(team.ci, "billing", Prune=True), "not a stack of user ci")
    refused(await team.ci.call("POST", "/swarmpy/v1/stacks/billing/rollback", {}), "not a stack of user ci")
    refused(await team.ci.call("POST", "/secrets/create", {"Name": "key", "Data": "eA=="}), "not in a stack")
    network = named("shop_net", Driver="overlay") | {"Name": "billing_new"}
    refused(await team.ci.call("POST", "/networks/create", network), "network=billing_new")
    assert team.state is before


async def test_a_new_object_joins_the_stack_of_its_name(team: Team) -> None:
    accepted(await team.ci.call("POST", "/secrets/create", {"Name": "shop_key", "Data": "eA=="}))
    found = accepted(await team.ci.call("GET", "/secrets/shop_key"))
    assert found["Spec"]["Labels"] == {STACK: "shop"}
    path = f"/secrets/shop_key/update?version={found['Version']['Index']}"
    refused(
        await team.ci.call("POST", path, {"Name": "shop_key", "Labels": {STACK: "billing"}}), "only an admin"
    )


async def test_the_leader_refuses_commands_on_other_stacks(team: Team) -> None:
    """The API does not find these objects for the user, so only a fault there would let a command through."""
    state = team.state
    key, secret = state.service_named("billing_db").id, next(iter(state.secrets))
    for command in (
        c.UpdateService(service=key, version=0, spec=compact_json(service())),
        c.RemoveService(service=key),
        c.RestartService(service=key),
        c.RunJob(service=key),
        c.ControlUpdate(services=(key,), action="abort"),
        c.RemoveNetwork(network=state.network_named("billing_net").id),
        c.RemoveFile(kind="secret", id=secret.id),
        c.ReviseFile(kind="secret", id=secret.id, new_id="new", data=b"x"),
        c.HoldVolume(name="billing_data", node_id="", holder="h", ttl=1),
        c.ReleaseVolume(names=("shop_data", "billing_data"), node_id="", holder="h"),
        c.UntagImage(name="billing-api"),
        c.RecordImage(image=image("b"), name=""),
        c.PruneImages(ids=()),
        c.StartRelease(release=Release(id="r", stack="billing")),
        c.AdvanceRelease(id="r"),
        c.JudgeRelease(id="r", state="passed"),
        c.UpdateGrants(stack="shop", add=("privileged",)),
        c.UpdateUser(id="ci", role="admin"),
    ):
        for user in ("ci", "guest", "auditor"):
            with pytest.raises(PermissionDenied):
                admit(state.at, state, command, {}, Caller(user_id=user))


async def test_a_longer_stack_name_keeps_its_prefix(team: Team) -> None:
    await team.admin.control.submit(c.RemoveUser(id="dev"))
    await team.admin.control.submit(c.UpdateUser(id="ci", add_stacks=("other",), remove_stacks=("shop",)))
    accepted(await create(team.admin, "shop_old_db", volume("shop_old_data"), stack="shop_old"))
    start_tasks(team)
    await team.admin.control.submit(c.UpdateUser(id="ci", add_stacks=("shop",)))
    refused(await create(team.ci, "shop_old_web", stack="shop"), "must be named")
    refused(await create(team.ci, "shop_web", volume("shop_{{.Node.Hostname}}")), "volume=shop_*")
    for _ in ("while it runs", "after it is removed"):
        refused(await create(team.ci, "shop_web", volume("shop_old_data")), "volume=shop_old_data")
        await team.admin.call("DELETE", "/services/shop_old_db")
    refused(await create(team.admin, "shop_new_db", stack="shop_new"), "use a name such as shop-new", 400)


async def test_a_volume_that_only_another_stack_uses_is_not_its_own(team: Team) -> None:
    accepted(await create(team.admin, "billing_report", volume("shop_orders")))
    refused(await create(team.ci, "shop_web", volume("shop_orders")), "volume=shop_orders")


async def test_a_volume_keeps_the_options_that_an_admin_gave_it(team: Team) -> None:
    options = {"o": "bind", "device": "/etc", "type": "none"}
    accepted(await create(team.admin, "shop_agent", volume("shop_host", Options=options)))
    start_tasks(team)
    for _ in ("while it runs", "after it is removed"):
        refused(await create(team.ci, "shop_web", volume("shop_host")), "volume=shop_host")
        refused(await team.ci.call("POST", "/swarmpy/v1/volumes/shop_host/export"), "volume=shop_host")
        await team.ci.call("DELETE", "/services/shop_agent")
    await team.grant("volume=shop_host")
    accepted(await create(team.ci, "shop_web", volume("shop_host", Options=options)))
    other = volume("shop_host", Options=options | {"device": "/"})
    refused(await create(team.ci, "shop_x", other), "volume-driver=local")


# ---- secrets, networks and routes


@pytest.mark.parametrize("stack", ["billing", None])
async def test_a_plan_does_not_confirm_the_content_of_a_secret(team: Team, stack: str | None) -> None:
    spec = {"Name": "shop_key", "Labels": {STACK: stack} if stack else {}, "Data": encoded(PASSWORD)}
    accepted(await team.admin.call("POST", "/secrets/create", spec))
    right, wrong = [
        await deploy(team.ci, query="?plan=true", Secrets=[named("shop_key", Data=encoded(guess))])
        for guess in (PASSWORD, "wrong")
    ]
    refused(right, "not part of stack shop")
    assert right == wrong


async def test_a_secret_of_another_stack_by_id(team: Team) -> None:
    key = next(iter(team.state.secrets)).id
    for name in ("billing_key", "shop_key"):
        secrets = container(Secrets=[{"SecretID": key, "SecretName": name, "File": {"Name": "key"}}])
        refused(await create(team.ci, "shop_web", secrets), "secret=billing_key")
    network = task(Networks=[{"Target": team.state.network_named("billing_net").id[:8]}])
    refused(await create(team.ci, "shop_web", network), "network=billing_net")
    await team.grant("host=shop.example.com")
    route = label(ROUTES, "shop.example.com,port=80,tls=secret:billing_key")
    refused(await create(team.ci, "shop_web", route), "secret=billing_key")


async def test_a_granted_secret_cannot_be_changed(team: Team) -> None:
    await team.grant("secret=billing_key")
    version = accepted(await team.ci.call("GET", "/secrets/billing_key"))["Version"]["Index"]
    for method, path in (
        ("POST", "/swarmpy/v1/secrets/billing_key/revisions"),
        ("POST", f"/secrets/billing_key/update?version={version}"),
        ("DELETE", "/secrets/billing_key"),
    ):
        refused(await team.ci.call(method, path, named("billing_key", Data="eA==")), "not in a stack")


@pytest.mark.parametrize(
    ("name", "error"), [("billing_x", "another stack"), ("shop_agent", "bind-ro=/var/log")]
)
async def test_a_revision_reaches_no_service_that_the_deployer_cannot_change(
    team: Team, name: str, error: str
) -> None:
    key = accepted(await team.ci.call("POST", "/configs/create", named("shop_script", Data="eA==")))["ID"]
    configs = container(Configs=[{"ConfigID": key, "ConfigName": "shop_script", "File": {"Name": "/run.sh"}}])
    accepted(await create(team.admin, name, BIND, configs))
    before = team.state
    refused(await team.ci.call("POST", "/swarmpy/v1/configs/shop_script/revisions", {"Data": "eQ=="}), error)
    refused(await deploy(team.ci, Configs=[named("shop_script", Data="eQ==")]), error)
    assert team.state is before


async def test_a_revision_does_not_replace_the_certificate_of_another_stack(team: Team) -> None:
    accepted(await team.ci.call("POST", "/secrets/create", named("shop_tls", Data="eA==")))
    api = team.state.service_named("billing_api")
    team.admin.control.evolve([Put(replace(api, spec=api.spec.replace("tls=off", "tls=secret:shop_tls")))])
    revision = await team.ci.call("POST", "/swarmpy/v1/secrets/shop_tls/revisions", {"Data": "eQ=="})
    refused(revision, "a route of another stack")


async def test_names_on_a_shared_network(team: Team) -> None:
    def attached(*aliases: str) -> dict[str, Any]:
        return task(Networks=[{"Target": "billing_net", "Aliases": aliases}])

    await team.grant("network=billing_net")
    for name in ("db", "billing_db", "billing-db-1", "api.example.com"):
        refused(await create(team.ci, "shop_web", attached(name)), f"alias={name}")
    refused(await create(team.ci, "shop_web", attached(), container(Hostname="db")), "alias=db")
    accepted(await create(team.ci, "shop_web", attached("web")))
    accepted(await create(team.admin, "billing_queue", attached(), container(Hostname="mq-{{.Task.Slot}}")))
    refused(await create(team.ci, "shop_new", attached("mq-7")), "alias=mq-7")
    refused(
        await create(team.ci, "shop_new", attached(), container(Hostname="mq-1{{.Task.Slot}}")), "alias=mq-1*"
    )


async def test_a_wildcard_does_not_cover_the_host_of_another_stack(team: Team) -> None:
    await team.grant("host=*.example.com", "host=example.org/shop")
    for address in ("billing.example.com/in", "a.b.example.com", "example.org", "example.org/shopping"):
        refused(await create(team.ci, "shop_web", label(ROUTES, f"{address},tls=off")), f"host={address}")
    accepted(await create(team.ci, "shop_web", label(ROUTES, "shop.example.com; example.org/shop/api")))


async def test_only_an_admin_adds_a_catch_all_route(team: Team) -> None:
    refused(await create(team.ci, "shop_web", label(ROUTES, "*")), "only an admin")
    with pytest.raises(ValueError, match="name one host"):
        KINDS["host"].normalize("*/api")


# ---- images


@pytest.mark.parametrize("name", ["postgres:16", "billing-api", "shop/web", "shop-staging-web", "shop-used"])
async def test_a_push_cannot_take_a_name(team: Team, name: str) -> None:
    accepted(await create(team.admin, "shop-staging_web", container(Image="shop-used")))
    with pytest.raises(PermissionDenied, match=f"push={name.partition(':')[0]}"):
        await team.push("ci", name, image("a"))
    refused(await team.ci.call("POST", f"/swarmpy/v1/images/untag?name={name}"), "push=")


async def test_a_pushed_name_stays_in_its_stack(team: Team) -> None:
    await team.grant("push=postgres")
    await team.push("ci", "postgres:16", image("a"))
    postgres = container(Image="postgres:16")
    accepted(await create(team.ci, "shop_db", postgres))
    for user in team.state.users:
        await team.admin.control.submit(c.RemoveUser(id=user.id))
    refused(await create(team.admin, "billing_x", postgres), "grant add billing image=postgres", 400)
    refused(await update(team.admin, "billing_db", postgres), "pushed by a deployer of stack shop", 400)
    refused(
        await deploy(team.admin, "billing", Services=[service("billing_x", postgres)]), "image=postgres", 400
    )
    await team.push("", "postgres:16", image("a"))  # an admin vouches for it
    accepted(await create(team.admin, "billing_x", postgres))


async def test_a_push_does_not_replace_the_layers_of_a_known_image(team: Team) -> None:
    await team.push("ci", "shop-web", replace(image("b"), layers=image("a").layers))
    assert team.state.images["b" * 64].layers == image("b").layers


@pytest.mark.parametrize("way", ["update", "previous-spec", "deploy", "recreate"])
async def test_stored_credentials_stay_with_their_repository(team: Team, way: str) -> None:
    first = service("shop_web", container(Image="registry.example.com/shop/web:1"))
    accepted(await deploy(team.admin, Services=[first], RegistryAuth={"shop_web": CREDENTIALS}))
    accepted(await update(team.ci, "shop_web", container(Image="registry.example.com/shop/web:2")))
    assert team.state.service_named("shop_web").auth == CREDENTIALS
    other = container(Image="registry.example.com/payroll/web:1")
    if way == "recreate":
        team.admin.control.evolve(
            [Put(replace(one, status=replace(one.status, container_id=""))) for one in team.state.tasks]
        )
        accepted(await update(team.ci, "shop_web", {"Mode": {"Replicated": {"Replicas": 0}}}))
        accepted(
            await deploy(
                team.ci, Services=[service("shop_web", other, {"Mode": {"Global": {}}})], Recreate=True
            )
        )
    elif way == "deploy":
        accepted(await deploy(team.ci, Services=[service("shop_web", other)]))
    else:
        query = "&registryAuthFrom=previous-spec" * (way != "update")
        assert "were dropped" in str(accepted(await update(team.ci, "shop_web", other, query=query)))
    assert "payroll" in container_of(team).image
    assert team.state.service_named("shop_web").auth == ""
    assert {one.auth for one in team.state.tasks if "payroll" in one.template} == {""}


# ---- what an admin has added


@pytest.mark.parametrize(
    "patch",
    [
        container(Image="nginx:1.26"),
        container(Args=["sh"]),
        container(Env=["LD_PRELOAD=/x"]),
        container(Healthcheck={"Test": ["CMD", "sh"]}),
        container(User="0"),
        task(Placement={"Constraints": ["node.hostname==host2"]}),
        label("path", "/"),
        port(),
    ],
)
async def test_a_privileged_service_cannot_be_changed(team: Team, patch: dict[str, Any]) -> None:
    accepted(await create(team.admin, "shop_web", BIND))
    refused(await update(team.ci, "shop_web", patch), "has that from an admin")
    refused(await deploy(team.ci, Services=[service("shop_web", BIND, patch)]), "bind-ro=/var/log")
    refused(await create(team.ci, "shop_copy", BIND), "bind-ro=/var/log")


async def test_a_privileged_service_can_be_operated(team: Team) -> None:
    accepted(await deploy(team.admin, Services=[service("shop_web", BIND)]))
    newer = service("shop_web", BIND, container(Image="nginx:1.26"))
    accepted(await deploy(team.admin, Services=[newer]))
    accepted(await update(team.ci, "shop_web", query="&rollback=previous"))
    assert container_of(team).image == "nginx:1.25"
    accepted(await update(team.ci, "shop_web", {"Mode": {"Replicated": {"Replicas": 3}}}))
    accepted(await update(team.ci, "shop_web", task(ForceUpdate=7)))
    accepted(await team.ci.call("POST", "/swarmpy/v1/services/shop_web/restart"))
    accepted(await team.ci.call("POST", ROLLBACK, {"To": 2}))
    assert container_of(team).image == "nginx:1.26"
    accepted(await deploy(team.ci, Services=[newer]))
    accepted(await update(team.ci, "shop_web", container(Image="own", Mounts=[])))


async def test_a_rollback_does_not_restore_what_an_admin_removed(team: Team) -> None:
    accepted(await deploy(team.admin, Services=[service("shop_web", BIND), service("shop_other")]))
    accepted(await deploy(team.admin, Services=[service("shop_web")]))
    refused(await update(team.ci, "shop_web", query="&rollback=previous"), "bind-ro=/var/log")
    refused(await team.ci.call("POST", ROLLBACK, {"To": 1}), "bind-ro=/var/log")
    accepted(await team.ci.call("DELETE", "/services/shop_web"))
    refused(await team.ci.call("POST", f"{ROLLBACK}?plan=true", {"To": 1}), "bind-ro=/var/log")


async def test_a_service_keeps_its_ports_and_routes(team: Team) -> None:
    given = (port(PublishedPort=8080), label(ROUTES, "example.com/shop,port=80"))
    accepted(await create(team.admin, "shop_web", *given))
    accepted(await deploy(team.ci, Services=[service("shop_web", *given, container(Image="nginx:1.26"))]))
    refused(await update(team.ci, "shop_web", port(PublishedPort=8081)), "port=8081")
    refused(await update(team.ci, "shop_web", label(ROUTES, "example.com,port=80")), "host=example.com")


async def test_net_raw_is_dropped_only_with_a_new_template(team: Team) -> None:
    accepted(await create(team.admin, "shop_web"))
    accepted(await update(team.ci, "shop_web", {"Mode": {"Replicated": {"Replicas": 2}}}))
    assert container_of(team).capability_drop == ()
    for patch in (container(Image="nginx:1.26"), container(CapabilityDrop=[])):
        accepted(await update(team.ci, "shop_web", patch))
        assert container_of(team).capability_drop == ("CAP_NET_RAW",)
    await team.grant("capability=net_raw")
    accepted(await update(team.ci, "shop_web", container(CapabilityDrop=[])))
    assert container_of(team).capability_drop == ()


async def test_admins_and_deployers_take_turns_without_restarts(team: Team) -> None:
    accepted(await deploy(team.ci, Services=[service("shop_web")]))
    before = team.state.service_named("shop_web")
    for user in (team.admin, team.root, team.ci):
        accepted(await deploy(user, Services=[service("shop_web")]))
        assert team.state.service_named("shop_web") == before


@pytest.mark.parametrize("way", ["cap_add", "grant", "no deployer"])
async def test_an_admin_can_give_net_raw_back(team: Team, way: str) -> None:
    accepted(await deploy(team.ci, Services=[service("shop_web")]))
    if way == "grant":
        await team.grant("capability=NET_RAW")
    for name in ("ci", "dev") if way == "no deployer" else ():
        accepted(await team.admin.call("DELETE", f"/swarmpy/v1/users/{name}"))
    added = container(CapabilityAdd=["NET_RAW"]) if way == "cap_add" else {}
    accepted(await deploy(team.admin, Services=[service("shop_web", added)]))
    assert container_of(team).capability_drop == ()


async def test_a_held_update_is_checked(team: Team) -> None:
    waits = label("io.swarmpy.depends-on", "shop_missing")
    accepted(await create(team.admin, "shop_web", BIND))
    accepted(await update(team.ci, "shop_web", waits, container(Image="own", Mounts=[])))
    assert team.state.service_named("shop_web").held
    refused(await update(team.ci, "shop_web", BIND), "bind-ro=/var/log")
    refused(await update(team.ci, "shop_web", label("path", "/")), "bind-ro=/var/log")  # of the released spec


async def test_a_snapshot_command_does_not_reach_an_older_privileged_task(team: Team) -> None:
    command, plain = label("io.swarmpy.snapshot-command", "sync"), container(Mounts=[])
    slow = {"Mode": {"Replicated": {"Replicas": 2}}, "UpdateConfig": {"Parallelism": 1, "Delay": 10**15}}
    accepted(await create(team.admin, "shop_web", BIND, slow))
    refused(await update(team.ci, "shop_web", plain, command), "bind-ro=/var/log")
    accepted(await update(team.ci, "shop_web", plain))
    refused(await update(team.ci, "shop_web", command), "bind-ro=/var/log")
    excluded = mount(Source="shop_cache", VolumeOptions={"Labels": {"io.swarmpy.snapshot": "false"}})
    accepted(await create(team.ci, "shop_db", command, excluded))


async def test_canaries(team: Team) -> None:
    canary = label("io.swarmpy.canary", "50%")
    accepted(await create(team.ci, "shop_web", canary, {"Mode": {"Replicated": {"Replicas": 2}}}))
    refused(await update(team.ci, "shop_web", BIND), "bind-ro=/var/log")
    accepted(await update(team.admin, "shop_web", BIND))
    assert container_of(team).mounts == ()  # only the candidate has it
    refused(await update(team.ci, "shop_web", container(Image="own")), "has that from an admin")
    refused(await team.guest.call("POST", "/swarmpy/v1/stacks/shop/promote"), "needs the role deployer")
    refused(await team.ci.call("POST", "/swarmpy/v1/stacks/billing/abort"), "not a stack of user ci")
    accepted(await team.ci.call("POST", "/swarmpy/v1/stacks/shop/promote"))
    assert container_of(team).mounts


# ---- deployments


async def test_nodes_are_not_asked_about_a_refused_bind(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    open_stream, asked = team.admin.control.open_stream, []

    def record(node, kind, request):
        asked.append((kind, request))
        return open_stream(node, kind, request)

    monkeypatch.setattr(team.admin.control, "open_stream", record)
    source = mount(Type="bind", Source="/root/.ssh", ReadOnly=True)
    refused(await deploy(team.ci, Services=[service("shop_web", source)]), "bind-ro=/root/.ssh")
    assert asked == []
    (team.directory / "site.conf").write_text("server {}")
    (team.directory / "site.conf").chmod(0o644)
    text = "services: {web: {image: nginx, volumes: ['./site.conf:/etc/site.conf:ro']}}"
    code, output = await team.deploy_file("swarmpy", team.ci, text)
    assert code == 0, output
    assert (container_of(team).mounts, container_of(team).configs[0].path) == ((), "/etc/site.conf")
    about_own_network = ("engine.local-networks", {"names": ("shop_default",)})
    assert [one for one in asked if one != about_own_network] == []


@pytest.mark.parametrize(
    "change", [c.RemoveUser(id="ci"), c.UpdateGrants(stack="shop", remove=("privileged",))]
)
async def test_later_steps_of_a_release_need_the_permission_too(
    team: Team, monkeypatch: pytest.MonkeyPatch, change: c.AnyCommand
) -> None:
    monkeypatch.setattr(execution, "MAX_STEPS", 1)
    await team.grant("privileged")
    specs = [service("shop_a"), service("shop_b", container(OomScoreAdj=-1))]
    planned = [
        steps.StoredStep(subject="service x", command=c.CreateService(id=one["Name"], spec=compact_json(one)))
        for one in specs
    ]
    start = c.StartRelease(release=Release(id="r", stack="shop", steps=steps.encode(planned)))
    team.admin.control.evolve(admit(team.state.at, team.state, start, {}, Caller(user_id="ci", user="ci"))[0])
    await team.admin.control.submit(change)
    await team.admin.control.submit(c.AdvanceRelease(id="r"))
    assert team.state.releases["r"].state == "failed"
    assert ("shop_a" in team.state.services, "shop_b" in team.state.services) == (True, False)


# ---- grants


async def test_grant_commands(team: Team) -> None:
    async def run(words: str, user: Any = team.admin) -> tuple[int, str]:
        return await team.run("swarmpy", user, "grant", *words.split())

    code, output = await run("add shop port=8080/tcp bind=/srv//x")
    assert code == 0
    assert "with bind=/srv/x, the deployers of stack shop can write" in output
    await run("add billing managers")
    before = team.state.grants
    for words, error in (
        ("add shop managers port=http", "invalid grant 'port=http'"),
        ("add shop exec", "user update --grant-add exec"),
        ("add sh*p managers", "invalid stack name"),
        ("rm shop port=8080 port=8081", "has no grant port=8081"),
    ):
        code, output = await run(words)
        assert (code, error in output) == (1, True), output
    assert (await run("add shop privileged", team.ci))[0] == 1
    assert team.state.grants == before
    assert (await run("ls", team.ci))[1].split() == [
        "STACK",
        "GRANT",
        "shop",
        "bind=/srv/x",
        "shop",
        "port=8080",
    ]
    assert (await run("rm shop port=8080 bind=/srv/x/"))[0] == 0
    assert list(team.state.grants.rows) == ["billing"]


@pytest.mark.parametrize(("role", "grant"), [("viewer", "exec"), ("deployer", "privileged")])
async def test_a_user_takes_only_the_grant_exec(team: Team, role: Any, grant: str) -> None:
    user = User(id="new", name="new", role=role, stacks=("shop",), grants=(grant,))
    with pytest.raises(InvalidArgument, match=f"grant '?{grant}"):
        await team.admin.control.submit(c.CreateUser(user=user))


# ---- through both CLIs


@pytest.mark.parametrize("cli", ["swarmpy", "docker"])
async def test_the_clis(team: Team, cli: str) -> None:
    first = service("shop_web", container(Image="registry.example.com/shop/web:1"))
    accepted(
        await deploy(
            team.admin, Services=[first, service("shop_agent", BIND)], RegistryAuth={"shop_web": CREDENTIALS}
        )
    )
    (key := team.directory / "key").write_text(PASSWORD)
    new, change = "service create -d --no-resolve-image", "service update -d --no-resolve-image"
    before = team.state
    for words, error in (
        (f"{new} --name billing_x --label {STACK}=shop nginx", "must be named shop_NAME"),
        (f"{new} --name shop_x --label {STACK}=billing nginx", "not in a stack of user ci"),
        (f"{new} --name shop_x --secret billing_key nginx", "billing_key"),
        (f"{change} --label-rm {STACK} shop_web", "not in a stack of user ci"),
        (f"{change} --cap-add SYS_ADMIN shop_web", "capability=SYS_ADMIN"),
        (f"{change} --image own shop_agent", "has that from an admin"),
        (f"secret create --label {STACK}=shop billing_key {key}", "secret=billing_key"),
        ("network create -d macvlan --scope swarm shop_lan", "network-driver=macvlan"),
    ):
        code, output = await team.run(cli, team.ci, *words.split())
        assert (code != 0, error in output) == (True, True), (words, output)
    assert team.state is before
    code, output = await team.run(cli, team.ci, *f"{change} --image example.org/x shop_web".split())
    assert (code, "credentials are for another repository" in output) == (0, True), output
    assert container_of(team).capability_drop == ("CAP_NET_RAW",)
