"""How long each problem has lasted or been absent, which filters out short and flapping ones.

The timers are in the leader's memory. A new leader starts them again, which delays messages but loses none.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from swarmpy.model.specs import SECOND
from swarmpy.plan.problem_types import HOUR, MINUTE, Problem

QUIET_TIME, MAX_QUIET_TIME = 30 * SECOND, 30 * MINUTE
"""How long a problem must be absent to have ended. This doubles whenever it returns after that."""
MEMORY = HOUR
"""How long a problem must be absent for its return not to count as flapping."""


@dataclass(frozen=True, slots=True)
class _Timer:
    last_seen: int
    lasted: int = 0
    """The time for which it was present since it last ended, without the gaps."""
    quiet_time: int = QUIET_TIME


@dataclass(frozen=True, slots=True)
class Timers:
    """The timers at `now`, of a leader that has been watching since `started`."""

    started: int
    now: int
    _timers: Mapping[str, _Timer] = field(default_factory=dict)

    def observe(self, now: int, problems: Iterable[Problem]) -> Timers:
        """Return the timers after seeing that these are the problems at `now`."""
        timers = {key: timer for key, timer in self._timers.items() if now - timer.last_seen < MEMORY}
        for problem in problems:
            timer = timers.get(problem.key, _Timer(now))
            if timer.last_seen >= self.now:
                timer = replace(timer, lasted=timer.lasted + now - timer.last_seen)
            elif self.has_ended(problem.key):
                factor = 2 if timer.lasted >= problem.delay else 1
                timer = _Timer(now, 0, min(factor * timer.quiet_time, MAX_QUIET_TIME))
            timers[problem.key] = replace(timer, last_seen=now)
        return Timers(self.started, now, timers)

    def has_lasted(self, problem: Problem) -> bool:
        """Return whether a current problem has lasted long enough to be notified."""
        return self._timers[problem.key].lasted >= problem.delay

    def has_ended(self, key: str) -> bool:
        """Return whether a problem has been absent for long enough."""
        timer = self._timers.get(key, _Timer(self.started))
        return self.now - timer.last_seen >= timer.quiet_time
