"""A planner harness with a followed stack."""

from msgspec.structs import replace

from swarmpy.features.git.plan import (
    deployment,
    previews,
    status,
)
from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.features.stacks.plan.releases.problems import release_problems
from swarmpy.model import commands as c
from swarmpy.model.labels import NAMESPACE_LABEL, ROUTES_LABEL
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import (
    FollowSettings,
    GitRepository,
    Image,
)
from swarmpy.model.specs import SECOND
from swarmpy.plan.access.leader import admit
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.problem_types import Facts
from swarmpy.state.changes import Put
from tests.features.rules import ADMIT_STEP, RULES
from tests.plan.harness import PlanHarness, make_node

REPOSITORY = GitRepository(url="git@git.test:acme/shop.git", private_key="private")
SETTINGS = FollowSettings(branch="main", previews="feature/*", preview_domain="preview.test", preview_limit=2)
CART = previews.stack_name("shop", "feature/cart")
IMAGE = Image(id="a" * 64, config_size=1)


def node(name, role=Role.WORKER):
    found = make_node(name)
    return replace(
        found,
        role=role,
        description=replace(found.description, feature_level=FEATURE_LEVEL, swarmpy_version=""),
    )


class Harness(PlanHarness):
    def __init__(self, **changes):
        super().__init__(node("m1", Role.MANAGER), node("w1"))
        self.submit(c.FollowStack(stack="shop", repository=REPOSITORY, settings=replace(SETTINGS, **changes)))

    def submit(self, command, caller=None):
        self.now += SECOND
        self.put(*admit(self.now, self.state, command, {}, caller, rules=RULES)[0])

    def poll(self, main="a", digests=None, error="", **branches):
        heads = {f"feature/{name}": commit for name, commit in branches.items()} | (
            {"main": main} if main else {}
        )
        self.submit(
            c.RecordPoll(stack="shop", at=self.now + 1, heads=heads, digests=digests or {}, error=error)
        )

    def end(self, outcome="deployed", stack="shop", **fields):
        self.submit(c.UpdateBuild(id=status.last_build(self.state, stack).id, outcome=outcome, **fields))

    def builds(self, stack="shop"):
        return [(item.commit, item.state) for item in status.builds_of(self.state, stack)]

    def previews(self):
        return {item.branch: item.removing for item in status.previews_of(self.state, "shop")}

    def problems(self):
        facts = Facts(self.now, self.now, self.state, None, frozenset(), {})
        return [*status.follow_problems(facts), *release_problems(facts)]


def service(stack, routes="", **container):
    labels = {NAMESPACE_LABEL: stack} | ({ROUTES_LABEL: routes} if routes else {})
    return {
        "Name": f"{stack}_web",
        "Labels": labels,
        "TaskTemplate": {"ContainerSpec": {"Image": "web", **container}},
    }


def plan(h, stack, spec):
    user = deployment.deployer(h.state, h.state.follows[stack])
    checked = deployment.checked_stack(h.state, user, deployment.Request(services=[spec]), {})
    return deployment.plan(h.state, checked, "seed", stacks.Survey(), ADMIT_STEP)


def with_engine(name, version, role=Role.WORKER):
    found = node(name, role)
    return Put(replace(found, description=replace(found.description, engine_version=version)))
