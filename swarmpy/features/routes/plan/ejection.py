"""Outlier detection: which of a route's tasks one node's proxy stops using. Times are in seconds.

A task is compared only with its siblings, the tasks of the same version. It is ejected in one of two ways:

- By probes. Failed or waiting requests make it a suspect, which gets the readiness request. If it fails that,
  some siblings get the same request as controls. It is ejected if it keeps failing while a control passes.
- By requests, if visitors' requests fail on it far more often than on its siblings.
"""

import math
from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from swarmpy.model.labels.routes import Route
from swarmpy.model.objects.route_health import EjectionCause
from swarmpy.model.route_probes import NO_ANSWER, Answer, passes
from swarmpy.model.routes import Server
from swarmpy.model.streams.route_health import EjectedTask
from swarmpy.model.streams.traffic import Outcomes, TaskTraffic
from swarmpy.plan.agent.tasks.answers import NOT_READY, describe_answer, route_probe
from swarmpy.plan.traffic.proportions import ALPHA, Proportion

SUSPICIOUS_SHARE = 0.1
PROBE_PAUSE = 8.0
"""The time after a probe that proved nothing, so that a broken URL or long polls cause few of them."""
MAX_SUSPECTS, MAX_CONTROLS = 4, 2
"""How many of each one round probes."""
FAILED_PROBES, PASSED_PROBES = 2, 3
"""Probes in a row: failed ones that eject a task, and passed ones after which it is trusted again."""
MIN_BACKOFF, MAX_BACKOFF, BACKOFF_RESET = 30.0, 300.0, 600.0
"""An ejection's least duration doubles each time, until the task has been in service for BACKOFF_RESET."""
BUSY_FACTOR, BUSY_MEMORY = 0.1, 120.0
"""A task whose probe timed out within BUSY_MEMORY may only have been busy, and gets a shorter backoff."""
SAMPLES = 15
"""The latest samples with requests, by which tasks are compared."""
OUTLIER_SHARE, OUTLIER_FACTOR = 0.25, 5
"""An outlier fails at least this share of its requests, and this many times the share of its siblings."""


@dataclass(slots=True)
class _Record:
    """What is known about one task."""

    waiting: int = 0
    latest: deque[Outcomes] = field(default_factory=lambda: deque(maxlen=2))
    """The task's last two samples that had requests."""
    since_probe: Outcomes = field(default_factory=Outcomes)
    is_suspect: bool = False
    next_probe: float = -math.inf
    passed: int = PASSED_PROBES
    failed_alone: int = 0
    failed_with_siblings: int = 0
    """Like `passed` and `failed_alone`, a number of probes in a row."""
    failing_since: float | None = None
    timed_out_at: float = -math.inf
    cause: EjectionCause | None = None
    """Set while it is ejected."""
    evidence: str = ""
    backoff: float = 0.0
    ejected_at: float = -math.inf
    readmitted_at: float = -math.inf

    @property
    def is_failing(self) -> bool:
        return not self.passed and (self.waiting > 0 or _share(*self.latest).observed >= OUTLIER_SHARE)

    def add_traffic(self, traffic: TaskTraffic) -> None:
        if _share(traffic.total).observed >= SUSPICIOUS_SHARE or traffic.waiting > self.waiting:
            self.is_suspect = True
        self.waiting = traffic.waiting
        if traffic.total.requests:
            self.is_suspect |= self.passed < PASSED_PROBES
            self.latest.append(traffic.total)
            self.since_probe += traffic.total

    def add_answer(self, now: float, answer: Answer) -> None:
        if answer == NO_ANSWER:
            self.timed_out_at = now
        if not passes(answer.status):
            self.passed = 0
            return
        self.passed = min(self.passed + 1, PASSED_PROBES)
        self.failed_alone = self.failed_with_siblings = 0
        self.failing_since = None
        self.is_suspect = self.passed < PASSED_PROBES
        self.next_probe = now if self.is_suspect else now + PROBE_PAUSE

    def eject(self, now: float, cause: EjectionCause, evidence: str) -> None:
        if self.cause is None:
            is_relapse = now < self.readmitted_at + BACKOFF_RESET
            self.backoff = min(2 * self.backoff, MAX_BACKOFF) if is_relapse else MIN_BACKOFF
            self.ejected_at = now
        self.cause = cause
        self.evidence = evidence

    def may_return(self, now: float, *, skip_backoff: bool) -> bool:
        if self.cause is None or (self.cause != "requests" and self.passed < PASSED_PROBES):
            return False
        factor = BUSY_FACTOR if now < self.timed_out_at + BUSY_MEMORY else 1
        return skip_backoff or now >= self.ejected_at + factor * self.backoff


_Group = dict[Server, _Record]


class OutlierDetector:
    """Judges the stable tasks of one route, or its canary's. The caller keeps the two attributes current."""

    def __init__(self, route: Route, servers: Sequence[Server]) -> None:
        self.route = route
        self.servers = servers
        self._records = defaultdict[str, _Record](_Record)
        self._samples = deque[dict[str, Outcomes]](maxlen=SAMPLES)

    def _groups(self) -> list[_Group]:
        """Return the servers of each version that has several."""
        by_version = defaultdict[str, _Group](dict)
        for server in self.servers:
            by_version[server.version][server] = self._records[server.task_id]
        return [group for group in by_version.values() if len(group) > 1]

    def ejected(self, now: float) -> dict[str, EjectedTask]:
        """Return the tasks that get no requests: at most half of a version, failed probes first."""
        found = {}
        for group in self._groups():
            # Task IDs break ties, so that all nodes choose the same tasks.
            ranked = sorted(
                (one.passed > 0, server.task_id, one.cause) for server, one in group.items() if one.cause
            )
            for _, task_id, cause in ranked[: len(group) // 2]:
                record = self._records[task_id]
                failing_for = 0 if record.failing_since is None else int(now - record.failing_since)
                found[task_id] = EjectedTask(cause, record.evidence, failing_for)
        return found

    def _readmit(self, now: float, task_id: str) -> None:
        record = self._records[task_id]
        record.cause = record.failing_since = None
        record.readmitted_at = now
        for sample in self._samples:
            sample.pop(task_id, None)

    # ------------------------------------------------------------ requests

    def observe(self, now: float, sample: Mapping[str, TaskTraffic]) -> None:
        """Take in each task's requests since the previous call."""
        current = {server.task_id: self._records[server.task_id] for server in self.servers}
        self._records = defaultdict(_Record, current)
        if any(one.total.requests for one in sample.values()):
            self._samples.append({key: one.total for key, one in sample.items()})
        for task_id, record in self._records.items():
            record.add_traffic(sample.get(task_id, TaskTraffic()))
        for group in self._groups():
            all_fail = all(one.is_failing for one in group.values() if one.cause is None)
            for server, record in group.items():
                if record.may_return(now, skip_backoff=all_fail):
                    self._readmit(now, server.task_id)
            # The tasks of a sticky route have different visitors, so their requests cannot be compared.
            if not self.route.sticky:
                self._eject_outlier(now, group, sample)

    def _eject_outlier(self, now: float, group: _Group, sample: Mapping[str, TaskTraffic]) -> None:
        """Compare over the last sample, the last two, and so on, so that old successes hide nothing."""
        totals = {server.task_id: Outcomes() for server, one in group.items() if one.cause is None}
        failing = [key for key in totals if key in sample and sample[key].total.failures]
        if not failing or len(totals) < 2:
            return
        ever_failed = {key for one in self._samples for key in totals if key in one and one[key].failures}
        for earlier in reversed(self._samples):
            totals = {key: total + earlier.get(key, Outcomes()) for key, total in totals.items()}
            _, worst = max((_share(totals[key]).observed, key) for key in failing)
            if totals[worst].failures == sample[worst].total.failures:
                continue  # one burst, as from stale connections to a database
            record = self._records[worst]
            is_relapse = now < record.readmitted_at + MIN_BACKOFF and ever_failed == {worst}
            if evidence := _outlier_evidence(worst, totals, is_relapse=is_relapse):
                record.eject(now, "requests", evidence)
                return

    def avoided_failures(self, now: float, sample: Mapping[str, TaskTraffic]) -> dict[str, float]:
        """Estimate how many of a sample's requests each ejected task would have failed."""
        ejected = self.ejected(now)
        requests = sum(one.total.requests for key, one in sample.items() if key not in ejected)
        shares = {key: _share(*self._records[key].latest).observed for key in ejected}
        return {key: requests / len(self.servers) * share for key, share in shares.items()}

    # ------------------------------------------------------------ probes

    def suspect(self, task_ids: Iterable[str]) -> None:
        """Have these tasks probed, if they are among the servers."""
        for key in self._records.keys() & task_ids:
            self._records[key].is_suspect = True

    def start_round(self, now: float) -> list[Server]:
        """Return the servers to probe now. Their answers go to `controls`, and then to `finish_round`."""
        due = {}
        for group in self._groups():
            for server, record in group.items():
                if (record.is_suspect or record.cause) and now >= record.next_probe:
                    record.since_probe = Outcomes()
                    due[server] = (not record.failed_alone, record.next_probe)
        return sorted(due, key=due.__getitem__)[:MAX_SUSPECTS]

    def controls(self, answers: Mapping[Server, Answer]) -> list[Server]:
        """Return the siblings to probe after suspects have failed. A shared fault will show on them too."""
        failed = {server for server, answer in answers.items() if not passes(answer.status)}
        found = []
        for group in (one for one in self._groups() if not failed.isdisjoint(one)):
            ranks = {key: (-one.passed, one.next_probe) for key, one in group.items() if key not in failed}
            found += sorted(ranks, key=ranks.__getitem__)[:MAX_CONTROLS]
        return found

    def finish_round(
        self, now: float, suspects: Mapping[Server, Answer], controls: Mapping[Server, Answer]
    ) -> None:
        """Judge the suspects by their answers and their siblings'."""
        for server, answer in {**suspects, **controls}.items():
            self._records[server.task_id].add_answer(now, answer)
        for server, answer in suspects.items():
            if not passes(answer.status):
                siblings = (self._records[one.task_id] for one in controls if one.version == server.version)
                self._judge_failure(now, server, answer, max((one.passed for one in siblings), default=0))

    def _judge_failure(self, now: float, server: Server, answer: Answer, sibling_passes: int) -> None:
        record = self._records[server.task_id]
        record.next_probe = now
        record.failed_with_siblings = 0 if sibling_passes else record.failed_with_siblings + 1
        is_only_busy = answer == NO_ANSWER and record.since_probe.requests and not record.since_probe.failures
        if is_only_busy or sibling_passes < PASSED_PROBES:
            record.failed_alone = 0
            record.failing_since = None
        else:
            record.failed_alone += 1
        if record.failed_with_siblings >= FAILED_PROBES:  # the fault is not this task's own
            record.is_suspect = False
            record.next_probe = now + PROBE_PAUSE
            if record.cause not in (None, "requests"):
                self._readmit(now, server.task_id)
        elif record.failed_alone >= FAILED_PROBES:
            cause: EjectionCause = "unavailable" if answer.status in (0, *NOT_READY) else "error"
            if record.failing_since is None or record.cause != cause:
                record.failing_since = now
            outcome = describe_answer(route_probe(self.route, server.address, server.port), answer)
            record.eject(now, cause, f"{outcome}, while another replica passed")
            record.next_probe = now + PROBE_PAUSE


def _share(*outcomes: Outcomes) -> Proportion:
    """Return the failed part of all these requests."""
    total = sum(outcomes, Outcomes())
    return Proportion(total.failures, total.requests)


def _outlier_evidence(task_id: str, totals: Mapping[str, Outcomes], *, is_relapse: bool) -> str:
    """Describe how a task fails more than the better half of its siblings, or return ""."""
    own = _share(totals[task_id])
    siblings = [one for key, one in totals.items() if key != task_id and one.requests]
    siblings.sort(key=lambda one: _share(one).observed)
    better = _share(*siblings[: math.ceil(len(siblings) / 2)])
    if not siblings or own.observed < max(OUTLIER_SHARE, OUTLIER_FACTOR * better.observed):
        return ""
    if not is_relapse and not own.is_likely_above(_share(*totals.values()).observed, ALPHA):
        return ""
    return f"it failed {own}, and the other replicas {_share(*siblings)}"
