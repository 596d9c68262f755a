"""`--resume=FILE`: append each test that passes to FILE, and leave out those that it lists already."""

from pathlib import Path

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--resume", type=Path, metavar="FILE", help="skip the tests in FILE, and add those that pass"
    )
    parser.addoption(
        "--environment", default="", help="with --resume, a suffix that gives this run a FILE of its own"
    )


def pytest_configure(config: pytest.Config) -> None:
    if path := config.getoption("resume"):
        path = path.with_name(path.name + config.getoption("environment"))
        config.pluginmanager.register(Resume(path, records=not hasattr(config, "workerinput")))


class Resume:
    """With pytest-xdist, the workers select the tests and the controller records the results."""

    def __init__(self, path: Path, *, records: bool) -> None:
        self._path, self._records = path, records
        self._earlier = set(path.read_text().splitlines()) if path.exists() else set()
        self._not_passed: set[str] = set()

    @pytest.hookimpl(trylast=True)  # after pytest-randomly, so that the others keep their order
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid in self._earlier])
        items[:] = [item for item in items if item.nodeid not in self._earlier]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed:
            self._not_passed.add(report.nodeid)
        if self._records and report.when == "teardown" and report.nodeid not in self._not_passed:
            with self._path.open("a") as file:
                file.write(f"{report.nodeid}\n")

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._earlier and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK
