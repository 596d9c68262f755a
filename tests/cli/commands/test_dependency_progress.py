"""When a wait for a held service ends."""

from swarmpy.cli.commands.service.dependencies import STALL_TIMEOUT
from swarmpy.cli.commands.service.waiting.rollout import RolloutProgress


def test_only_an_uninterrupted_stall_ends_the_wait():
    rollout = RolloutProgress()
    for step, state in enumerate(("waiting", "waiting", "stalled", "waiting", "stalled", "stalled")):
        assert not rollout.done
        rollout.observe(
            {"held": {"state": state, "reason": "why", "first_start": False}}, step * STALL_TIMEOUT
        )
    assert (rollout.failed, rollout.text) == (True, "failed: update held: why")
