"""What releases and rollbacks do to a followed stack's stored variables."""

import random
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.features.data_rollback.plan import services
from swarmpy.features.data_rollback.plan.choice import saved_values
from swarmpy.features.git.plan import status, variables
from swarmpy.features.stacks.api.releases import summary
from swarmpy.features.stacks.plan.deploy import Stack
from swarmpy.features.stacks.plan.releases import steps
from swarmpy.features.stacks.plan.releases.variables import returned_by, roll_back, values_of
from swarmpy.model import commands as c
from swarmpy.model.objects import FollowSettings, Release, ReleaseData
from swarmpy.model.snapshots import SavedRelease
from swarmpy.plan.levels import FEATURE_LEVEL, PREVIOUS_LEVEL
from swarmpy.plan.problem_types import Facts
from swarmpy.state.changes import Put
from tests.features.git.plan_harness import REPOSITORY
from tests.features.stacks.harness import service
from tests.features.stacks.release_harness import ALICE, Releases
from tests.plan.leader import admit

BAD = "bad-value"


class Shop(Releases):
    """Its one service gets all that is stored, and crashes if that includes BAD."""

    def __init__(self, others=None, **values):
        """`others` has further services, each with the names of the variables that only it gets, if any."""
        super().__init__()
        self.others = others or {}
        self.put(Put(replace(self.state.cluster, feature_level=FEATURE_LEVEL)))
        settings = FollowSettings(branch="main", variables=values)
        self.submit(c.FollowStack(stack="s", repository=REPOSITORY, settings=settings))
        self.push()

    def settle(self, rounds=12):
        super().settle(rounds)
        if self.releases[-1].state == "running":
            super().settle()

    @property
    def settings(self):
        return self.state.follows["s"].settings

    @property
    def stored(self):
        return {f"{path}{name}": value for path, name, value in self.settings.entries(previews=False)}

    @property
    def in_use(self):
        return dict(
            one.split("=") for one in self.state.service_named("s_web").view.task_template.container.env
        )

    def push(self):
        self.submit(c.RecordPoll(stack="s", at=self.now, heads={"main": f"c{self.state.version}"}))
        self.build()

    def build(self):
        build = status.last_build(self.state, "s")
        common = self.stored.keys() - set().union(*self.others.values())
        members = []
        for member, own in ({"s_web": ()} | self.others).items():
            container = {
                "Image": f"app:{build.commit}{'crash' if BAD in self.stored.values() else ''}",
                "CapabilityDrop": ["CAP_NET_RAW"],
                "Env": [f"{name}={value}" for name, value in self.stored.items() if name in (own or common)],
            }
            members.append(service(member, 1, TaskTemplate={"ContainerSpec": container}))
        planned = steps.encode(steps.from_plan(self.steps(Stack("s", services=tuple(members)))))
        release = Release(id=build.id, stack="s", source="deploy", author="Committer (git)", atomic=True)
        release = replace(release, commit=build.commit, steps=planned)
        self.submit(c.UpdateBuild(id=build.id, outcome="deployed", release=release))
        self.settle()
        self.submit(c.SettleBuilds())

    def store(self, **fields):
        self.submit(c.ChangeVariables(stack="s", **fields), ALICE)
        if fields.get("deploy", True):
            self.build()

    def roll_back_service(self, name):
        result = self.change((self.state.service_named(name).spec, ""), rollback="previous")
        self.settle()
        return " ".join(result.warnings)

    def problems(self):
        return list(variables.failure_problems(Facts(self.now, self.now, self.state, None, frozenset(), {})))


def test_a_rollback_returns_the_value_and_its_undo_the_newer_one():
    h = Shop(A="old", B="old")
    h.store(values={"A": "new"})
    assert returned_by(h.state, h.releases[0]) == ["A"]
    h.roll_back()
    assert h.stored == {"A": "old", "B": "old"}
    h.roll_back()
    assert h.stored == {"A": "new", "B": "old"}
    h.roll_back()
    h.store(values={"B": "new"})
    assert h.in_use == {"A": "old", "B": "new"}


def test_a_services_rollback_returns_its_values_and_no_later_one_of_another_service():
    h = Shop({"s_db": ("PASSWORD",)}, A="old", B="old", PASSWORD="old")
    h.store(values={"A": "new"})
    h.store(values={"PASSWORD": "new"})
    for expected in ("old", "new", "old"):
        assert "stored variables that go back too: A" in h.roll_back_service("s_web")
        assert (h.stored, h.problems()) == ({"A": expected, "B": "old", "PASSWORD": "new"}, [])
    h.store(values={"B": "new"})
    assert h.in_use == {"A": "old", "B": "new"}


@pytest.mark.parametrize("cure", ["service", "stack"])
def test_a_value_that_another_service_still_has_stays_stored_as_a_failed_one(cure):
    h = Shop({"s_worker": ()}, A="old")
    h.store(values={"A": "new"})
    assert "other services still run with the change of A" in h.roll_back_service("s_web")
    assert (h.stored, len(h.problems())) == ({"A": "new"}, 1)
    if cure == "service":
        h.roll_back_service("s_worker")
    else:
        h.roll_back(h.releases[-1].number)
    assert (h.stored, h.problems()) == ({"A": "old"}, [])


def test_a_services_restore_returns_its_values_and_its_undo_the_newer_ones():
    h = Shop(A="old")
    web = h.state.service_named("s_web")
    h.store(values={"A": "new"}, deploy=False)
    h.push()
    data = ReleaseData(volumes=(), skips_snapshot=True)
    update = services.update_to(h.state, h.state.service_named("s_web"), web.spec)
    h.submit(c.StartRelease(release=services.release_for(web, "restore", update, data)), ALICE)
    h.submit(c.AdvanceData(id="restore", data=replace(data, phase="done")))
    h.settle()
    assert h.stored == h.in_use == {"A": "old"}
    h.roll_back(2)
    assert h.stored == h.in_use == {"A": "new"}


def test_the_history_names_the_user_and_the_variable_and_no_value():
    h = Shop(A="first-secret")
    h.store(values={"A": "second-secret"})
    h.store(values={"A": "third-secret"}, deploy=False)
    shown = summary(h.state, h.releases[-1])
    assert (shown["author"].partition("@")[0], shown["changed_variables"]) == ("alice", ["A"])
    assert "secret" not in f"{shown} {h.releases[-1]!r} {h.state.follows['s']!r}"
    h.push()
    assert h.releases[-1].author == "Committer (git)"


def test_a_failed_value_is_a_problem_until_its_command_reverts_it():
    h = Shop(A="old")
    h.store(values={"A": BAD})
    h.store(values={"B": "later"}, deploy=False)
    [problem] = h.problems()
    assert "the change of A, and" in problem.detail
    assert "'swarmpy stack rollback --to 3 s'" in problem.fix
    tasks = {task.id for task in h.state.tasks}
    for _ in range(2):
        h.roll_back(3)
        assert (h.stored, h.problems(), h.states[-1]) == ({"A": "old", "B": "later"}, [], "succeeded")
    assert {task.id for task in h.state.tasks} == tasks
    assert not status.is_held(h.state, status.last_build(h.state, "s"))


def test_a_value_that_fails_the_build_is_a_problem_until_another_is_stored():
    h = Shop(A="old")
    h.submit(c.ChangeVariables(stack="s", values={"A": "new"}))
    h.submit(c.UpdateBuild(id=status.last_build(h.state, "s").id, outcome="failed"))
    assert (len(h.problems()), returned_by(h.state, h.releases[-1])) == (1, ["A"])
    h.store(values={"A": "newer"}, deploy=False)
    assert (h.problems(), returned_by(h.state, h.releases[-1])) == ([], [])


def test_what_the_next_commit_needs_stays():
    h = Shop(CHANGED="old", UNTRIED="old")
    h.store(values={"ADDED": "new", "CHANGED": "new", "UNTRIED": "new"}, deploy=False)
    h.push()
    h.store(values={"UNTRIED": "newest"}, deploy=False)
    h.roll_back()
    assert h.stored == {"ADDED": "new", "CHANGED": "old", "UNTRIED": "newest"}


def test_a_switch_to_the_stored_value_is_undone_too():
    h = Shop(A="old")
    h.store(values={"A": "new"})
    assert h.settings.env.confirmed == ("A",)
    h.roll_back()
    assert h.settings.env.confirmed == ()


def test_the_earlier_value_outlasts_the_limit_of_the_history():
    h = Shop(A="old")
    h.set_limit("2")
    h.store(values={"A": "new"})
    for _ in range(3):
        h.store(values={"B": BAD})
    h.roll_back(1)
    assert h.stored == {"A": "old"}


def test_a_snapshot_has_the_values_of_a_release_that_has_expired():
    h = Shop(A="old", B="old")
    h.store(values={"A": "new"})
    saved = values_of(h.state, h.releases[0])
    h.set_limit("1")
    for value in "123":
        h.store(values={"B": value})
    assert h.releases[0].number > 2
    release = Release(id="r", stack="s", restores=1, data=ReleaseData(volumes=(), values=saved))
    h.put(*roll_back(h.state, release, by_hand=True)[1])
    assert h.stored == {"A": "old", "B": "old"}


@pytest.mark.parametrize("number", [0, 1])
def test_a_return_to_an_expired_release_has_exactly_its_values(number):
    h = Shop(A="old")
    if number:
        h.store(values={"A": "new", "B": "new"})
    target, expected = h.releases[-1], dict(h.stored)
    saved = SavedRelease(release=target, specs=(), values=values_of(h.state, target))
    h.set_limit("1")
    for value in "1234":
        h.store(values={"A": value, "C": value})
    assert h.releases[0].number > target.number + 1
    h.put(*(Put(replace(one, earlier_values=())) for one in h.releases))  # the undo log has expired too
    data = ReleaseData(volumes=(), values=saved_values(h.state, SimpleNamespace(saved=saved), target))
    release = Release(id="r", stack="s", restores=target.number, data=data)
    h.put(*roll_back(h.state, release, by_hand=True)[1])
    assert h.stored == expected


def test_nothing_is_recorded_during_an_upgrade():
    h = Shop(A="old")
    h.put(Put(replace(h.state.cluster, feature_level=PREVIOUS_LEVEL)))
    change = c.ChangeVariables(stack="s", values={"A": "new"})
    changes, _ = admit(h.now, h.state, change, {})
    follow = h.state.with_changes(changes, at=h.now).follows["s"]
    assert (follow.settings.variables, follow.undeployed) == ({"A": "new"}, ())


@pytest.mark.parametrize("seed", range(3))
def test_what_is_stored_is_what_runs_unless_a_problem_says_otherwise(seed):
    rng = random.Random(seed)
    h = Shop(A="0")
    for step in range(1, 13):
        value = rng.choice([str(step), str(step), BAD])
        match rng.choice(["set", "set", "file", "secret", "unset", "push", "back", "back"]):
            case "set":
                h.store(values={rng.choice("AB"): value})
            case "file":
                h.store(path="a.env", values={"C": value})
            case "secret":
                h.store(path="key", content=value.encode())
            case "unset" if h.settings.variables:
                h.store(remove=(min(h.settings.variables),))
            case "push":
                h.push()
            case "back":
                h.roll_back(rng.choice([one.number for one in h.releases if one.state == "succeeded"]))
                assert not h.problems()
        assert bool(h.problems()) == (h.stored != h.in_use)
