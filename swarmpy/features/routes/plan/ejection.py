"""Outlier detection: which of a route's tasks one node's proxy stops using. Times are in seconds.

Failed and waiting requests make a task a suspect, which gets the readiness request as a probe. It is ejected
if it keeps failing that while a sibling passes, or if visitors' requests fail on it far more often than on
its siblings. Siblings are the tasks of the same version.
"""

from __future__ import annotations

import math
from collections import deque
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
"""The suspects that one round probes, and the siblings that it compares them with."""
FAILED_PROBES = 2
PASSED_PROBES = 3
"""Probes in a row that a task must pass after a failed one, to return or to count against a sibling."""
MIN_EJECTION, MAX_EJECTION = 30.0, 300.0
"""The first ejection's least duration, which doubles with each further one, and the limit of that."""
BUSY_FACTOR = 0.1
BUSY_MEMORY = 120.0
"""The part of that duration for a task whose probe has timed out within this time. It may only have been
busy, and then its siblings need it back.
"""
PROBATION = 600.0
"""The time in service after which a task's ejections are forgotten."""
SAMPLES = 15
"""The latest samples with requests, by which tasks are compared."""
OUTLIER_SHARE, OUTLIER_FACTOR = 0.25, 5
"""An outlier fails at least this share of its requests, and this many times the share of its siblings."""


@dataclass(slots=True)
class _Verdict:
    cause: EjectionCause
    evidence: str
    since: float


@dataclass(slots=True)
class _Record:
    """What is known about one task."""

    waiting: int = 0
    latest: deque[Outcomes] = field(default_factory=lambda: deque(maxlen=2))
    """Its last samples with requests."""
    since_probe: Outcomes = field(default_factory=Outcomes)
    is_suspect: bool = False
    next_probe: float = -math.inf
    passed: int = PASSED_PROBES
    failed_alone: int = 0
    failed_with_siblings: int = 0
    """These three count probes in a row."""
    failing_since: float | None = None
    verdict: _Verdict | None = None
    duration: float = 0.0
    """The least duration of its last ejection."""
    readmitted_at: float = -math.inf
    timed_out_at: float = -math.inf

    def may_return(self, now: float, *, is_needed: bool) -> bool:
        """Return whether its ejection is over. One that `is_needed` does not wait for its backoff."""
        verdict = self.verdict
        if verdict is None or (verdict.cause != "requests" and self.passed < PASSED_PROBES):
            return False
        factor = BUSY_FACTOR if now < self.timed_out_at + BUSY_MEMORY else 1
        return is_needed or now >= verdict.since + factor * self.duration


class OutlierDetector:
    """Judges the stable tasks of one route, or its canary's. The caller keeps the two attributes current."""

    def __init__(self, route: Route, servers: Sequence[Server]) -> None:
        self.route = route
        self.servers = servers
        self._records: dict[str, _Record] = {}
        self._samples = deque[dict[str, Outcomes]](maxlen=SAMPLES)

    def _record(self, server: Server) -> _Record:
        if server.task_id not in self._records:
            self._records[server.task_id] = _Record()
        return self._records[server.task_id]

    def _groups(self) -> list[list[Server]]:
        """Return the servers of each version that has several."""
        by_version: dict[str, list[Server]] = {}
        for server in self.servers:
            by_version.setdefault(server.version, []).append(server)
        return [group for group in by_version.values() if len(group) > 1]

    # ------------------------------------------------------------ verdicts

    def ejected(self, now: float) -> dict[str, EjectedTask]:
        """Return the tasks that get no requests: at most half of a version, failed probes first."""
        found = {}
        for group in self._groups():
            verdicts = {one.task_id: verdict for one in group if (verdict := self._record(one).verdict)}
            ranked = sorted((self._records[key].passed > 0, key) for key in verdicts)  # the same on all nodes
            for _, key in ranked[: len(group) // 2]:
                since = self._records[key].failing_since
                failing_for = 0 if since is None else int(now - since)
                found[key] = EjectedTask(verdicts[key].cause, verdicts[key].evidence, failing_for)
        return found

    def _eject(self, now: float, record: _Record, cause: EjectionCause, evidence: str) -> None:
        if record.verdict is not None:
            record.verdict.cause = cause
            record.verdict.evidence = evidence
            return
        is_relapse = now < record.readmitted_at + PROBATION
        record.duration = min(2 * record.duration, MAX_EJECTION) if is_relapse else MIN_EJECTION
        record.verdict = _Verdict(cause, evidence, now)

    def _readmit(self, now: float, task_id: str) -> None:
        record = self._records[task_id]
        record.verdict = None
        record.failing_since = None
        record.readmitted_at = now
        for sample in self._samples:
            sample.pop(task_id, None)

    # ------------------------------------------------------------ requests

    def observe(self, now: float, sample: Mapping[str, TaskTraffic]) -> None:
        """Take in each task's requests since the previous call."""
        self._records = {server.task_id: self._record(server) for server in self.servers}
        if any(one.total.requests for one in sample.values()):
            self._samples.append({key: one.total for key, one in sample.items()})
        for key, record in self._records.items():
            traffic = sample.get(key, TaskTraffic())
            if _share(traffic.total).observed >= SUSPICIOUS_SHARE or traffic.waiting > record.waiting:
                record.is_suspect = True
            record.waiting = traffic.waiting
            if traffic.total.requests:
                record.is_suspect |= record.passed < PASSED_PROBES
                record.latest.append(traffic.total)
                record.since_probe += traffic.total
        for group in self._groups():
            records = {server.task_id: self._record(server) for server in group}
            is_needed = all(
                not one.passed and (one.waiting or _share(_sum(one.latest)).observed >= OUTLIER_SHARE)
                for one in records.values()
                if one.verdict is None
            )
            for key, record in records.items():
                if record.may_return(now, is_needed=is_needed):
                    self._readmit(now, key)
            # The tasks of a sticky route have different visitors, so their requests cannot be compared.
            if not self.route.sticky:
                self._eject_outlier(now, group, sample)

    def _eject_outlier(self, now: float, group: list[Server], sample: Mapping[str, TaskTraffic]) -> None:
        """Compare the tasks over ever more of the latest samples, so that earlier successes hide nothing."""
        totals = {one.task_id: Outcomes() for one in group if self._record(one).verdict is None}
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
            is_relapse = now < record.readmitted_at + MIN_EJECTION and ever_failed == {worst}
            if evidence := _outlier_evidence(worst, totals, is_relapse=is_relapse):
                self._eject(now, record, "requests", evidence)
                return

    def avoided_failures(self, now: float, sample: Mapping[str, TaskTraffic]) -> dict[str, float]:
        """Estimate how many of a sample's requests each ejected task would have failed."""
        ejected = self.ejected(now)
        if not ejected:
            return {}
        each = sum(one.total.requests for key, one in sample.items() if key not in ejected) / len(
            self.servers
        )
        return {key: each * _share(_sum(self._records[key].latest)).observed for key in ejected}

    # ------------------------------------------------------------ probes

    def suspect(self, task_ids: Iterable[str]) -> None:
        """Have these tasks probed, if they are among the servers."""
        for key in self._records.keys() & task_ids:
            self._records[key].is_suspect = True

    def start_round(self, now: float) -> list[Server]:
        """Return the servers to probe now. Their answers go to `controls`, and then to `finish_round`."""
        due = []
        for group in self._groups():
            for server in group:
                record = self._record(server)
                if (record.is_suspect or record.verdict) and now >= record.next_probe:
                    record.since_probe = Outcomes()
                    due.append(server)
        due.sort(key=lambda one: (not self._record(one).failed_alone, self._record(one).next_probe))
        return due[:MAX_SUSPECTS]

    def controls(self, answers: Mapping[Server, Answer]) -> list[Server]:
        """Return the siblings to compare failed suspects with. They are probed afterwards, so that a shared
        failure that begins in between shows on them too.
        """
        failed = {server for server, answer in answers.items() if not passes(answer.status)}
        found = []
        for group in self._groups():
            if not failed.isdisjoint(group):
                others = [server for server in group if server not in failed]
                others.sort(key=lambda one: (-self._record(one).passed, self._record(one).next_probe))
                found += others[:MAX_CONTROLS]
        return found

    def finish_round(
        self, now: float, suspects: Mapping[Server, Answer], controls: Mapping[Server, Answer]
    ) -> None:
        """Judge the suspects by their answers and their siblings'."""
        for server, answer in {**suspects, **controls}.items():
            record = self._record(server)
            if answer == NO_ANSWER:
                record.timed_out_at = now
            if not passes(answer.status):
                record.passed = 0
                continue
            record.passed = min(record.passed + 1, PASSED_PROBES)
            record.failed_alone = record.failed_with_siblings = 0
            record.failing_since = None
            record.is_suspect = record.passed < PASSED_PROBES
            record.next_probe = now if record.is_suspect else now + PROBE_PAUSE
        for server, answer in suspects.items():
            if not passes(answer.status):
                siblings = (self._record(one).passed for one in controls if one.version == server.version)
                self._judge_failure(now, server, answer, max(siblings, default=0))

    def _judge_failure(self, now: float, server: Server, answer: Answer, sibling_passes: int) -> None:
        record = self._record(server)
        record.next_probe = now
        meanwhile = record.since_probe
        is_working = answer == NO_ANSWER and meanwhile.requests > 0 and not meanwhile.failures
        record.failed_with_siblings = 0 if sibling_passes else record.failed_with_siblings + 1
        if is_working or sibling_passes < PASSED_PROBES:
            record.failed_alone = 0
            record.failing_since = None
            if record.failed_with_siblings >= FAILED_PROBES:
                record.is_suspect = False
                record.next_probe = now + PROBE_PAUSE
                if record.verdict and record.verdict.cause != "requests":
                    self._readmit(now, server.task_id)
            return
        record.failed_alone += 1
        if record.failed_alone < FAILED_PROBES:
            return
        cause: EjectionCause = "error" if answer.status not in (0, *NOT_READY) else "unavailable"
        if record.failing_since is None or record.verdict is None or record.verdict.cause != cause:
            record.failing_since = now
        outcome = describe_answer(route_probe(self.route, server.address, server.port), answer)
        self._eject(now, record, cause, f"{outcome}, while another replica passed")
        record.next_probe = now + PROBE_PAUSE


def _share(outcomes: Outcomes) -> Proportion:
    return Proportion(outcomes.failures, outcomes.requests)


def _sum(outcomes: Iterable[Outcomes]) -> Outcomes:
    return sum(outcomes, Outcomes())


def _outlier_evidence(task_id: str, totals: Mapping[str, Outcomes], *, is_relapse: bool) -> str:
    """Describe how a task fails more than the better half of its siblings, or return ""."""
    own = _share(totals[task_id])
    siblings = [one for key, one in totals.items() if key != task_id and one.requests]
    siblings.sort(key=lambda one: _share(one).observed)
    better = _share(_sum(siblings[: math.ceil(len(siblings) / 2)]))
    if not siblings or own.observed < max(OUTLIER_SHARE, OUTLIER_FACTOR * better.observed):
        return ""
    if not is_relapse and not own.is_likely_above(_share(_sum(totals.values())).observed, ALPHA):
        return ""
    return f"it failed {own}, and the other replicas {_share(_sum(siblings))}"
