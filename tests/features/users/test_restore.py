"""No user's token works after a restore until an admin says so."""

from swarmpy.model.commands import JoinNode
from swarmpy.model.lifecycle import Role
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.restore import restore
from swarmpy.state.changes import Put
from tests.features.rules import RULES


def restore_users(rig):
    manager = JoinNode(
        id="new",
        role=Role.MANAGER,
        address="192.168.2.1",
        certificate="",
        hostname="new",
        feature_level=FEATURE_LEVEL,
    )
    state = restore(0, rig.control.current, manager, "192.168.2.1:2377", 0, RULES)
    rig.control.evolve(list(map(Put, state.users)))


async def test_users_are_suspended_until_they_are_resumed_or_get_a_new_token(remote):
    async def statuses():
        return [(await remote.get("/services", token))[0] for token in tokens]

    tokens = [await remote.user(name) for name in ("ann", "bob", "eve")]
    restore_users(remote.rig)
    restore_users(remote.rig)
    assert await statuses() == [401, 401, 401]
    assert b"swarmpy user resume" in (await remote.get("/services", tokens[0]))[1]
    assert (await remote.local("user", "ls")).out.count("suspended") == 3
    tokens.append((await remote.local("user", "rotate", "--grace", "1h", "bob")).out.strip())
    done = await remote.local("user", "resume", "nobody", "ann", "bob")
    assert (done.code, done.out.split()) == (1, ["ann", "bob"])
    assert await statuses() == [200, 401, 401, 200]
