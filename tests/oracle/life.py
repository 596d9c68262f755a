"""Takes a batch of projects through one life under both tools, and returns the differences after each step."""

import itertools
import signal
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from swarmpy.lab.processes import poll_delay, timeout_scale
from tests.e2e.cluster import wait_until
from tests.oracle import allowed, sites
from tests.oracle.containers import Container
from tests.oracle.differences import Difference, Step, View
from tests.oracle.projects import DISTINCT_SEEDS, FILES, Project
from tests.oracle.sites import ComposeSite, Site, SwarmpySite

DEPLOYMENTS_AT_ONCE = 12
SETTLE_SECONDS = 45
"""How long swarmpy may take to agree, counted from when the last project did."""
REPLY_SECONDS = 30


class Life:
    def __init__(
        self,
        projects: Sequence[Project],
        compose: ComposeSite,
        swarmpy: SwarmpySite,
    ) -> None:
        assert len({one.seed % DISTINCT_SEEDS for one in projects}) == len(projects), (
            "seeds would share ports"
        )
        self.projects = projects
        self.compose = compose
        self.swarmpy = swarmpy
        self.sites = (compose, swarmpy)
        self.differences: list[Difference] = []
        """Those that no row allows. An aspect that stays different is listed for its first step."""
        self.used_rows: Counter[str] = Counter()
        self._succeeded: dict[tuple[Site, int], bool] = {}
        self._earlier: dict[str, Counter[str]] = {}
        """Each container's events before this step."""
        self._views: dict[int, View] = {}
        """By seed: the last view under Compose."""

    def take(self, step: Step, settle_seconds: float = SETTLE_SECONDS) -> None:
        """Let a step happen to all projects, and compare."""
        started = time.monotonic()
        everything = [one for site in self.sites for one in self._containers(site, self.projects)]
        self._earlier = {one.id: one.events.copy() for one in everything}
        self._signal(everything, signal.SIGUSR1, "written")
        self._happen(step)
        for row in allowed.ROWS:
            if row.imitate:
                row.imitate(step, self.projects, self.compose)
        if step.deploys:
            self._deploy()
        acted = time.monotonic()
        count = len(self.differences)
        self._compare(step, settle_seconds)
        print(
            f"{step}: {acted - started:.0f} s, and {time.monotonic() - acted:.0f} s to compare; "
            f"{len(self.differences) - count} differences"
        )

    def _happen(self, step: Step) -> None:
        match step:
            case Step.START:
                self._write(Project.files)
            case Step.CRASH:
                victims = {(one.name, one.victim) for one in self.projects}
                found = [one for site in self.sites for one in self._containers(site, self.projects)]
                crashing = [one for one in found if (one.project, one.service) in victims and one.is_serving]
                self._signal(crashing, signal.SIGUSR2, "crashed")
                wait_until(
                    lambda: self._has_seen_exits(crashing), REPLY_SECONDS, "the Engines see the crashes"
                )
            case Step.REBOOT:
                with ThreadPoolExecutor() as pool:
                    list(pool.map(lambda site: site.reboot(), self.sites))
            case Step.VARIABLE:
                self._write(lambda _: {".env": FILES[".env"].replace("SETTING=one", "SETTING=two")})
            case Step.TAG:
                for site in self.sites:
                    site.publish(2)
            case Step.BUILD:
                self._write(lambda _: {"release": "build-2\n"})

    def _has_seen_exits(self, crashed: list[Container]) -> bool:
        for site in self.sites:
            site.containers.refresh()
        return all(one.state != "running" or one.is_serving for one in crashed)

    def _write(self, files: Callable[[Project], dict[str, str]]) -> None:
        for site in self.sites:
            for project in self.projects:
                site.write(project, files(project))

    def _deploy(self) -> None:
        with (
            ThreadPoolExecutor(2) as few,
            ThreadPoolExecutor(DEPLOYMENTS_AT_ONCE) as many,
        ):  # swarmpy mostly waits
            running = {
                (site, project.seed): pool.submit(site.deploy, project)
                for site, pool in ((self.compose, few), (self.swarmpy, many))
                for project in self.projects
            }
        self._succeeded = {key: future.result() for key, future in running.items()}

    def _containers(self, site: Site, projects: Iterable[Project]) -> list[Container]:
        site.containers.refresh()
        return [one for project in projects for one in site.containers.of(project.name)]

    def _signal(self, containers: Iterable[Container], number: signal.Signals, event: str) -> None:
        """Signal those that run the application, and wait until each has printed `event` once more."""
        awaited = [(one, one.events[event]) for one in containers if one.is_serving]
        for container, _ in awaited:
            container.send(number)
        deadline = time.monotonic() + REPLY_SECONDS * timeout_scale()
        while awaited and time.monotonic() < deadline:
            time.sleep(0.1)
            for container, _ in awaited:
                container.read()
            awaited = [
                (one, count) for one, count in awaited if one.events[event] == count and one.is_serving
            ]

    def _compare(self, step: Step, settle_seconds: float) -> None:
        """Look at the projects until both sites agree, or none has come to agree for `settle_seconds`."""
        pending = list(self.projects)
        before = dict(self._views)
        found: dict[int, list[Difference]] = {}
        progressed = time.monotonic()
        while pending:
            polled = time.monotonic()
            is_last = polled - progressed >= settle_seconds * timeout_scale()
            containers = [one for site in self.sites for one in self._containers(site, pending)]
            asked = [one for one in pending if is_last or self._runs_alike(one, step)]
            names = {project.name for project in asked}
            self._signal([one for one in containers if one.project in names], signal.SIGURG, "end")
            for project in asked:
                found[project.seed] = self._differences(project, step, before.get(project.seed, {}))
                if all(map(allowed.row_for, found[project.seed])):
                    pending.remove(project)
                    progressed = time.monotonic()
            if is_last and progressed <= polled:
                break
            if pending:
                time.sleep(poll_delay(1 + (time.monotonic() - progressed) / 4, polled))
        for difference in itertools.chain(*found.values()):
            if row := allowed.row_for(difference):
                self.used_rows[row.case] += 1
            else:
                self.differences.append(difference)

    def _runs_alike(self, project: Project, step: Step) -> bool:
        """Return whether a report is worth its CPU time: while a service has yet to start, it would differ."""
        if step.deploys or any(one.project is project for one in self.differences):
            return True
        theirs, ours = (
            sum(one.is_serving for one in site.containers.of(project.name)) for site in self.sites
        )
        return theirs == ours

    def _differences(self, project: Project, step: Step, before: View) -> list[Difference]:
        """Return the project's differences, without those that an earlier step has listed."""
        theirs, ours = (self._view(site, project, step) for site in self.sites)
        self._views[project.seed] = theirs
        known = {(one.service, one.aspect) for one in self.differences if one.project is project}
        found = Difference.between(project, step, before, theirs, ours)
        return [one for one in found if (one.service, one.aspect) not in known]

    def _view(self, site: Site, project: Project, step: Step) -> View:
        """Return what the project's containers last reported, and what they did during this step."""
        view: View = {}
        if step.deploys:
            view["", "deployment"] = "succeeded" if self._succeeded[site, project.seed] else "failed"
        for port in project.published:
            view |= {("", aspect): answer for aspect, answer in site.answers(port).items()}
        for service, role in project.roles.items():
            containers = [one for one in site.containers.of(project.name) if one.service == service]
            events: Counter[str] = Counter()
            for container in containers:
                events += container.events - self._earlier.get(container.id, Counter())
            for event in events.keys() - {"waiting", "report", "end", "written"}:
                view[service, f"times {event}"] = str(events[event])
            current = [one for one in containers if one.state in ("running", "restarting")]
            view[service, "running"] = str(len(current))
            if role == "step":
                current = containers[-1:]
            for aspect in {aspect for one in current for aspect in one.facts}:
                if role == "step" and "written-by" in aspect:
                    continue  # it saw what others had written when it last ran
                view[service, aspect] = " | ".join(sorted({one.facts.get(aspect, "-") for one in current}))
        return view

    def report(self) -> str:
        """Describe each project that differs: its seed, files and differences, and what the tools printed."""
        lines = []
        for project in self.projects:
            if not (found := [one for one in self.differences if one.project is project]):
                continue
            replay = f"python -m tests.oracle {project.seed} --nodes {len(self.swarmpy.lab.members)}"
            lines.append(f"======== seed {project.seed} differs. Replay it with `{replay}`")
            lines += map(str, found)
            for name in project.documents:
                lines += [f"---- {name}", project.files()[name].rstrip()]
            deployments = [step for step in Step if step.deploys]
            for site in self.sites:
                for step, output in zip(deployments, site.outputs[project.name], strict=False):
                    if step is Step.START or any(one.step is step for one in found):
                        lines += [f"---- {step}", output]
        return "\n".join(lines)


@contextmanager
def living(projects: Sequence[Project], node_count: int) -> Iterator[Life]:
    """Create labs for the projects, and remove them afterwards."""
    with (
        tempfile.TemporaryDirectory(prefix="oracle-") as shared,
        sites.both(node_count, Path(shared)) as both,
    ):
        yield Life(projects, *both)
