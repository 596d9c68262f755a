"""What polls lead to, and what a commit may ask for."""

import hmac
import json
import re
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.features.git.leader.log import BuildLog
from swarmpy.features.git.plan import (
    builders,
    builds,
    classic,
    deployment,
    dockerfile,
    preview_specs,
    previews,
    status,
    webhooks,
)
from swarmpy.features.git.plan.remotes import parse_url
from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.errors import InvalidArgument, NotFound, PermissionDenied, Unavailable
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.labels.routes import parse_host
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import (
    Certificate,
    Checkpoint,
    Image,
    Release,
    StackGrants,
    User,
)
from swarmpy.plan.access.masking import Mask
from swarmpy.plan.access.roles import calling_user
from swarmpy.plan.access.view import View
from swarmpy.plan.problem_types import DAY
from swarmpy.state.changes import Put
from tests.features.git.plan_harness import CART, REPOSITORY, SETTINGS, Harness, node, plan, service


def test_the_newest_commit_wins_and_is_released_once():
    h = Harness()
    h.poll("a")
    old = status.last_build(h.state, "shop")
    h.poll("b")
    with pytest.raises(NotFound):
        h.submit(c.UpdateBuild(id=old.id, outcome="deployed", release=Release(id="r0", stack="shop")))
    h.end(release=Release(id="r1", stack="shop"))
    with pytest.raises(NotFound):
        h.end(release=Release(id="r2", stack="shop"))
    h.poll("b")
    assert h.builds() == [("a", "superseded"), ("b", "deploying")]
    assert [(item.id, h.state.users[item.user_id].role) for item in h.state.releases] == [("r1", "deployer")]


def test_a_failed_commit_is_a_problem_until_a_person_asks():
    h = Harness()
    h.poll("a")
    h.end("failed", reason="exit 1", log=zlib.compress(b"noise\n" * 500 + b"the cause\n"))
    h.poll("a")
    [problem] = [one for one in h.problems() if one.kind != "undeployed"]
    assert problem.detail.startswith("exit 1")
    assert problem.detail.endswith("the cause")
    h.submit(c.FollowStack(stack="shop", repository=REPOSITORY, settings=SETTINGS))
    h.poll("a")
    assert (h.builds(), h.problems()) == ([("a", "failed"), ("a", "building")], [])


def test_a_failed_release_is_one_problem():
    h = Harness()
    h.poll("a")
    h.end(release=Release(id="r", stack="shop", source="deploy", commit="a"))
    h.put(Put(replace(h.state.releases["r"], state="failed", ended_at=h.now, reason="it crashed")))
    h.submit(c.SettleBuilds())
    [problem] = [one for one in h.problems() if one.kind != "undeployed"]
    assert (problem.label, problem.detail) == ("Release 1 of commit a failed", "it crashed")
    assert "push a fix" in problem.fix


def test_a_builds_log_names_the_checkpoints_that_its_release_went_without():
    h = Harness()
    h.poll("a")
    h.end(release=Release(id="r", stack="shop"), log=zlib.compress(b"Fetching\n"))
    begun = Checkpoint(
        id="own", service="web", node_id="node-w1", volumes=("data",), number=1, spec="", image=""
    )
    own = replace(begun, stack="shop", phase="skipped", since=h.now, reason="there is no room")
    h.put(Put(own), Put(replace(own, id="earlier", since=1)), Put(replace(own, id="other", stack="blog")))
    h.put(Put(replace(h.state.releases["r"], state="succeeded", ended_at=h.now)))
    h.submit(c.SettleBuilds())
    assert status.log_of(status.last_build(h.state, "shop")).splitlines() == [
        "Fetching",
        "Warning: service web: the new image runs without a copy of volume data, because there is no room",
    ]


def test_a_release_can_still_be_rolled_back_after_unfollowing():
    h = Harness()
    h.poll("a")
    h.end(release=Release(id="r", stack="shop", atomic=True))
    h.submit(c.UnfollowStack(stack="shop"))
    release = h.state.releases["r"]
    assert release.state == "running"
    assert calling_user(h.state, Caller(user_id=release.user_id)) is None


def test_a_change_that_deploys_nothing_lets_a_build_finish():
    h = Harness()
    h.poll("a")
    h.submit(c.FollowStack(stack="shop", repository=REPOSITORY, settings=SETTINGS, redeploy=False))
    h.poll("a")
    assert h.builds() == [("a", "building")]


@pytest.mark.parametrize("doubt", [{"error": "timed out"}, {"main": ""}])
def test_a_doubtful_poll_changes_nothing(doubt):
    h = Harness()
    h.poll("a", cart="c")
    h.poll(**({"main": "b"} | doubt))
    assert (h.builds(), h.previews()) == ([("a", "building")], {"feature/cart": False})
    assert [problem.label for problem in h.problems()] == ["Repository unreachable"]


def test_a_poll_from_before_a_change_of_settings_is_ignored():
    h = Harness()
    h.submit(c.RecordPoll(stack="shop", at=h.now - 1, heads={"main": "old"}))
    assert h.builds() == []


@pytest.mark.parametrize(
    ("images", "rolled_back", "count"), [(True, False, 2), (False, False, 1), (True, True, 1)]
)
def test_a_new_digest_deploys_unless_a_rollback_holds(images, rolled_back, count):
    h = Harness(images=images)
    h.submit(c.CreateService(id="web", spec=json.dumps(service("shop"))))
    h.poll("a")
    h.end(digests={"db:1": "old"})
    h.poll("a", {"db:1": "old"})
    if rolled_back:
        h.put(Put(Release(id="r", stack="shop", source="rollback", state="succeeded")))
    h.poll("a", {"db:1": "new"})
    h.poll("a", {"db:1": "new"})
    assert len(h.builds()) == count
    h.poll("b")
    assert h.builds()[-1] == ("b", "building")


def test_a_tag_without_an_answer_is_a_problem():
    h = Harness(images=True)

    def poll(error):
        h.submit(c.RecordPoll(stack="shop", at=h.now + 1, heads={"main": "a"}, registry_error=error))
        return [(problem.kind, problem.detail) for problem in h.problems()]

    assert poll("app:1: refused") == [("registry", "cannot look up app:1: refused")]
    assert poll("") == []


def test_a_new_digest_does_not_bring_a_removed_stack_back():
    h = Harness(images=True)
    h.poll("a")
    h.end(digests={"db:1": "old"})
    h.poll("a", {"db:1": "new"})
    assert h.builds() == [("a", "succeeded")]


def test_previews_are_limited_and_end_with_their_branch():
    h = Harness()
    h.poll(a="1", b="2", cart="3")
    assert h.state.follows["shop"].skipped == {"feature/cart": "--preview-limit is 2"}
    h.poll(b="2", cart="3")
    assert h.previews() == {"feature/a": True, "feature/b": False, "feature/cart": False}
    assert h.state.grants[CART].grants == ("host=feature-cart.preview.test",)
    h.submit(c.UnfollowStack(stack="shop"))
    h.submit(c.UnfollowStack(stack="shop", forget=True))
    for preview in list(h.state.follows):
        h.submit(c.ForgetPreview(stack=preview.id))
    assert not [*h.state.follows, *h.state.builds, *h.state.users, *h.state.grants]


def test_a_preview_expires_until_its_next_commit():
    h = Harness()
    h.poll(cart="1")
    h.now += 7 * DAY
    h.poll(cart="1")
    h.submit(c.ForgetPreview(stack=CART))
    h.poll(cart="1")
    assert h.previews() == {}
    h.poll(cart="2")
    assert h.builds(CART) == [("2", "building")]


def test_a_preview_adopts_no_stack():
    h = Harness()
    h.put(Put(StackGrants(id=CART, grants=("privileged",))))
    h.poll(cart="1")
    assert h.previews() == {}
    assert "is in use" in status.summary(h.state, h.state.follows["shop"])


@given(
    st.lists(
        st.text(min_size=1, max_size=80) | st.sampled_from(["a_b", "a-b", "A/B"]), unique=True, max_size=4
    )
)
def test_any_branches_get_valid_names_of_their_own(names):
    h = Harness(previews="*", preview_limit=5)
    h.submit(c.RecordPoll(stack="shop", at=h.now + 1, heads=dict.fromkeys([*names, "main"], "1")))
    found = status.previews_of(h.state, "shop")
    assert len({item.host for item in found}) == len({*names} - {"main"})
    for item in found:
        assert re.fullmatch(r"shop(-[a-z0-9]+)+", item.id)
        assert parse_host(item.host).partition(".")[2] == "preview.test"


def test_a_preview_has_none_of_productions_hosts_ports_or_grants():
    h = Harness()
    h.put(Put(StackGrants(id="shop", grants=("capability=NET_ADMIN",))))
    h.create_ingress()
    h.poll(cart="1")
    spec = service(
        CART,
        "shop.test,port=80,tls=secret:cert",
        Mounts=[{"Type": "volume", "Target": "/d"}],
    )
    spec["EndpointSpec"] = {"Ports": [{"PublishedPort": 80, "TargetPort": 80}]}
    assert len(list(preview_specs.confine(h.now, h.state, h.state.follows[CART], [spec], []))) == 1
    assert (spec["Labels"][ROUTES_LABEL], spec["EndpointSpec"]) == ("feature-cart.preview.test,port=80", {})
    assert (
        spec["TaskTemplate"]["ContainerSpec"]["Mounts"][0]["VolumeOptions"]["Labels"]["io.swarmpy.snapshot"]
        == "false"
    )
    assert [step.action for step in plan(h, CART, spec)] == ["create"]
    assert plan(h, "shop", service("shop", CapabilityAdd=["NET_ADMIN"]))
    for taken in (
        {"CapabilityAdd": ["NET_ADMIN"]},
        {"Mounts": [{"Type": "volume", "Source": "shop_data", "Target": "/d"}]},
    ):
        with pytest.raises(stacks.StackError, match="needs the grant"):
            plan(h, CART, service(CART, **taken))


def test_previews_leave_certificates_for_production():
    h = Harness()
    h.poll(cart="1")
    hosts = (f"{number}.preview.test" for number in range(previews.WEEKLY_CERTIFICATES))
    h.put(*(Put(Certificate(id=host, host=host, issuer="https://ca.test")) for host in hosts))
    for days, tls in ((0, ",tls=internal"), (7, "")):
        spec = service(CART, "shop.test,port=80")
        list(preview_specs.confine(h.now + days * DAY, h.state, h.state.follows[CART], [spec], []))
        assert spec["Labels"][ROUTES_LABEL] == f"feature-cart.preview.test,port=80{tls}"


def test_only_admins_follow_and_users_see_only_their_stacks():
    h = Harness()
    h.poll(cart="1")
    for stack, seen in (("shop", {"shop", CART}), ("bank", set())):
        user = User(id=stack, name=stack, role="deployer", stacks=(stack,))
        h.put(Put(user))
        view = View(user).of(h.state)
        assert {item.id for item in view.follows} == {item.stack for item in view.builds} == seen
        with pytest.raises(PermissionDenied):
            h.submit(
                c.FollowStack(stack=stack, repository=REPOSITORY, settings=SETTINGS), Caller(user_id=stack)
            )


def test_a_manager_builds_only_in_a_cluster_without_workers():
    h = Harness()
    assert builders.classic_node(builders.candidates(h.state, "shop", [])).role is Role.WORKER
    h.set_node("w1", state=NodeState.DOWN)
    with pytest.raises(Unavailable):
        builders.classic_node(builders.candidates(h.state, "shop", []))
    h.remove_node("w1")
    assert builders.classic_node(builders.candidates(h.state, "shop", [])).role is Role.MANAGER


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("bank-web", "FROM web"),
        ("postgres:16", "FROM web"),
        ("shop-web", "FROM bank-web"),
        ("shop-web", "FROM docker.io/library/bank-web:latest"),
        ("shop-web", "ARG A=bank\nfr\\\n# comment\nom ${A}-web"),
        ("shop-web", "FROM web\nCOPY --from=bank-web / /"),
        ("shop-web", "FROM web\nRUN --mount=target=/a,FROM=bank-web true"),
        ("shop-web", f"FROM {'b' * 12}"),
        ("shop-web", f"FROM swarmpy.invalid/pushed:{'b' * 64}"),
    ],
)
def test_no_tag_or_base_names_another_stacks_image(name, text):
    h = Harness()
    h.put(
        Put(Image(id="b" * 64, name="bank-web:latest", tags=("bank-web:latest",), config_size=1, layers=()))
    )
    user = deployment.deployer(h.state, h.state.follows["shop"])
    with pytest.raises(PermissionDenied):
        builds.order(h.state, user, [builds.Section(names=(name,), where="", dockerfile=text)], node("w1"))


def test_a_dockerfile_names_only_stages():
    text = "# syntax=docker/dockerfile:1\nARG V=1\nFROM --platform=$BUILDPLATFORM go:$V AS Build\nRUN a \\\n b\nFROM web AS app\nCOPY --from=build --chown=1:1 a b\nFROM more"
    found = dockerfile.rewrite(text, "shop", {"V": "2"}, "app")
    assert found.bases == ["go:2", "web"]
    assert [line for line in found.body if line != "LABEL io.swarmpy.built-for=shop"] == [
        "FROM base_0 AS stage_0",
        "RUN a  b",
        "FROM base_1 AS stage_1",
        "COPY --from=stage_0 --chown=1:1 a b",
    ]


@pytest.mark.parametrize(
    "line",
    [
        *(
            "ADD http://node.test/ /",
            "ADD $URL /",
            'ADD ["http\\u003a//node.test", "/"]',
            "ONBUILD COPY --from=x / /",
        ),
        *(
            'COPY --"from"=x / /',
            "COPY --fr\\om=x / /",
            "RUN --network=host true",
            "RUN cat <<EOF\nFROM a AS b",
            "RUN --security=insecure true",
            "RUN --mount=type=$KIND,target=/a true",
            "RUN --mount=target=/a,fr\\om=x true",
            'RUN --mount="target=/a --mount=from=x" true',
            "RUN --mount=target=/${1a} <<EOF\nFROM x\nEOF",
            "COPY <<EOF /a'\nFROM x\nEOF",
        ),
    ],
)
def test_refused_instructions(line):
    with pytest.raises(ValueError, match="line 2"):
        dockerfile.rewrite(f"FROM web\n{line}", "shop", {})


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("RUN --mount=type=cache,target=/root/.npm \\\n npm ci", "RUN npm ci"),
        ('RUN --mount=target=/a,type=cache,sharing=locked --mount=type=cache,dst=/b ["x"]', 'RUN ["x"]'),
        ("COPY --link --from=0 --chown=1 a b", "COPY --from=stage_0 --chown=1 a b"),
        ("COPY --link=true a b", "COPY a b"),
        ("RUN echo $((1 << BITS))", "RUN echo $((1 << BITS))"),
    ],
)
def test_flags_that_only_save_time_are_left_out(line, expected):
    found = dockerfile.rewrite(f"FROM web\nFROM web\n{line}", "shop", {})
    assert (found.classic_body[-1], found.need) == (expected, None)


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("# syntax=acme/frontend\nFROM web", "line 1: the syntax acme/frontend"),
        ("# syntax=docker/dockerfile:1\n# escape=`\nFROM web", "line 2: .* use backslashes"),
        ("FROM web\nRUN --mount=type=ssh make", "elsewhere"),
        ("FROM --platform=linux/arm64 web", "choose the platform in the Compose file"),
    ],
)
def test_a_refusal_has_advice(text, advice):
    with pytest.raises(ValueError, match=advice):
        dockerfile.rewrite(text, "shop", {})


@pytest.mark.parametrize(
    "url",
    [
        "/srv/git",
        "file:///srv/git",
        "ext::sh -c x",
        "-oProxyCommand=x:y",
        "ssh://-x/y",
        "http://a/b",
        "https://u:secret@a/b",
    ],
)
def test_refused_urls(url):
    with pytest.raises(InvalidArgument) as caught:
        parse_url(url)
    assert "secret" not in caught.value.message


@pytest.mark.parametrize("secret", ["right", "wrong", ""])
@pytest.mark.parametrize(
    "header",
    ["X-Hub-Signature-256", "X-Hub-Signature", "X-Gitea-Signature", "X-Forgejo-Signature", "X-Gitlab-Token"],
)
def test_webhook_signatures(header, secret):
    signature = hmac.new(secret.encode(), b"body", "sha256").hexdigest()
    value = secret if "Token" in header else "sha256=" * ("Hub" in header) + signature
    assert webhooks.is_signed("right", {header: value}, b"body") == (secret == "right")
    assert not webhooks.is_signed("", {header: value}, b"body")


def test_a_log_masks_a_secret_that_arrives_in_parts():
    log = BuildLog(Mask(["hunter2", "1"]))
    log.write("step 1\npassword hun")
    assert zlib.decompress(log.encode()) == b"step 1\n"
    log.write("ter2\n")
    assert zlib.decompress(log.encode()) == b"step 1\npassword ***\n"


def test_a_log_does_not_mask_the_stacks_name():
    log = BuildLog(Mask(["shop", "hunter2"], public=["shop"]))
    assert log.mask("Building shop-web with hunter2") == "Building shop-web with ***"


@pytest.mark.parametrize(
    ("text", "base_user", "owner"),
    [
        ("FROM web\nUSER node", "", "node:0"),
        ("FROM web\nUSER 1000:50", "root", "1000:50"),
        ("FROM web\nUSER ${APP}", "", "${APP}"),
        ("FROM web", "65532", "65532:0"),
        ("FROM web AS first\nUSER node\nFROM first", "", "node:0"),
        ("FROM web AS first\nUSER $APP\nFROM first", "", None),
        ("FROM web\nUSER node\nFROM web", "", None),
        ("FROM web\nUSER root", "node", None),
        ("FROM web", "1 a b\nFROM bank-web", None),
    ],
)
def test_a_new_working_directory_belongs_to_the_user(text, base_user, owner):
    body = dockerfile.rewrite(f"{text}\nWORKDIR /my app", "shop", {}).body
    expected = body
    if owner:
        copy = f'COPY --from=empty_0 --chown={owner} ["/empty", "/my app"]'
        expected = ["FROM scratch AS empty_0", "WORKDIR /empty", *body[:-1], copy, body[-1]]
    assert classic.with_owned_workdirs(body, [base_user]) == expected


def test_no_grant_is_advised_for_a_debuggers_port():
    spec = service("shop")
    spec["EndpointSpec"] = {"Ports": [{"PublishedPort": port, "TargetPort": port} for port in (3000, 9229)]}
    with pytest.raises(stacks.StackError, match=r"(?s)debugger on the internet(?!.*grant add)"):
        plan(Harness(), "shop", spec)


def test_only_a_stack_that_is_new_gets_composes_syntax_for_env_files():
    h = Harness()
    h.submit(c.CreateService(id="s", spec=json.dumps(service("bank"))))
    for stack in ("shop", "bank", "blog"):
        h.submit(c.FollowStack(stack=stack, repository=REPOSITORY, settings=SETTINGS))
    assert [item.id for item in h.state.compose_readings] == ["blog", "shop"]


def test_no_grant_is_advised_for_a_port_that_a_route_serves():
    spec = service("shop", "shop.test,port=3000")
    spec["EndpointSpec"] = {"Ports": [{"PublishedPort": 3000, "TargetPort": 3000}]}
    with pytest.raises(stacks.StackError, match=r"(?s)bypass the route.*grant add shop host=shop.test$"):
        plan(Harness(), "shop", spec)
