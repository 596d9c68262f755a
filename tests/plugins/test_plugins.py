"""The suite's own rules: skips, order and virtual time."""

import asyncio
import time

import pytest

from tests.conventions import ROOT
from tests.plugins.event_loops import virtual_now

WITHOUT_USER_MODE_LINUX = """
from tests.uml import machine

machine.KERNEL = "no-such-kernel"
pytest_plugins = ["tests.plugins.prerequisites"]
"""
TESTS = """
import pytest

@pytest.fixture(scope="module")
def kernel():
    raise AssertionError("a skipped test's fixture was set up")

@pytest.mark.uml
def test_in_a_kernel(kernel):
    pass

def test_anywhere():
    pass
"""


@pytest.fixture
def project(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> pytest.Pytester:
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.delenv("SWARMPY_KERNEL", raising=False)
    pytester.makeini(
        "[pytest]\nasyncio_default_fixture_loop_scope = function\nmarkers =\n uml\n lab\n destructive\n alone"
    )
    return pytester


@pytest.mark.slow
@pytest.mark.parametrize("workers", ["0", "1"], ids=["serial", "xdist"])
@pytest.mark.parametrize(("ci", "status"), [("", pytest.ExitCode.OK), ("true", pytest.ExitCode.TESTS_FAILED)])
def test_a_missing_prerequisite_is_listed_and_fails_only_in_ci(
    project, monkeypatch, workers, ci, status
) -> None:
    monkeypatch.setenv("CI", ci)
    project.makeconftest(WITHOUT_USER_MODE_LINUX)
    project.makepyfile(test_it=TESTS)
    result = project.runpytest_subprocess("-n", workers)
    result.assert_outcomes(passed=1, skipped=1)
    result.stdout.fnmatch_lines(
        ["needs User-mode Linux*no-such-kernel is not installed*", "*1 in test_it.py"]
    )
    assert result.ret == status


@pytest.mark.slow
def test_lab_tests_run_last_and_destructive_ones_after_them(project) -> None:
    project.makeconftest('pytest_plugins = ["tests.plugins.scheduling"]')
    marks = {
        "destructive": "@pytest.mark.lab\n@pytest.mark.destructive",
        "lab": "@pytest.mark.lab",
        "unit": "",
    }
    cases = [f"{mark}\ndef test_{kind}_{n}(): pass" for kind, mark in marks.items() for n in range(3)]
    project.makepyfile(test_it="\n".join(["import pytest", *cases]))
    listed = project.runpytest_subprocess("--collect-only", "-q").outlines
    kinds = [line.split("_")[-2] for line in listed if "::" in line]
    assert kinds == ["unit"] * 3 + ["lab"] * 3 + ["destructive"] * 3


ONE_BOOT = """
import pathlib, pytest

@pytest.fixture(scope="module")
def kernel():
    pathlib.Path("booted").touch(exist_ok=False)

@pytest.mark.parametrize("case", range(20))
def test_in_a_kernel(kernel, case):
    pass
"""


@pytest.mark.slow
@pytest.mark.full
def test_a_modules_fixture_is_set_up_on_one_worker_only(project) -> None:
    project.makeconftest('pytest_plugins = ["tests.plugins.scheduling"]')
    project.makepyfile(test_it=ONE_BOOT, test_other="def test_other(): pass")
    project.runpytest_subprocess("-n", "2").assert_outcomes(passed=21)


LABS = """
import pathlib, time, pytest

pytestmark = pytest.mark.lab

def others(name):
    pathlib.Path(f"{name}.running").touch()
    time.sleep(0.1)
    found = [path.stem for path in pathlib.Path().glob("*.running") if path.stem != name]
    pathlib.Path(f"{name}.running").unlink()
    return found

@pytest.mark.parametrize("case", range(20))
def test_beside_others(case):
    assert "alone" not in others(f"case-{case}")

@pytest.mark.alone
@pytest.mark.parametrize("case", range(3))
def test_alone(case):
    assert others("alone") == []
"""


@pytest.mark.slow
@pytest.mark.full
def test_no_lab_case_runs_beside_one_that_is_marked_alone(project) -> None:
    project.makeconftest('pytest_plugins = ["tests.plugins.alone"]')
    project.makepyfile(test_it=LABS)
    project.runpytest_subprocess("-n", "2").assert_outcomes(passed=23)


PROPERTY = """
from hypothesis import given, settings, strategies

@settings(max_examples=80)
@given(strategies.integers())
def test_property(number):
    with open("examples", "a") as file:
        print(number, file=file)
"""


@pytest.mark.parametrize(("markers", "examples"), [("not full", 20), ("full", 80)])
def test_only_the_long_cases_draw_all_examples(pytester, markers, examples) -> None:
    pytester.makeini("[pytest]\nmarkers = full")
    pytester.makepyfile(PROPERTY)
    plugins = ("-p", "tests.plugins.hypothesis_profiles", "-p", "no:asyncio")
    pytester.runpytest(*plugins, "-m", markers).assert_outcomes(passed=1, deselected=1)
    assert len((pytester.path / "examples").read_text().splitlines()) == examples


@pytest.mark.virtual_time
async def test_virtual_time_counts_timers_but_not_stalls() -> None:
    started = virtual_now()
    time.sleep(0.2)
    await asyncio.sleep(0.05)
    assert virtual_now() - started == pytest.approx(0.05, abs=0.005)


async def test_virtual_time_requires_marker() -> None:
    with pytest.raises(AssertionError, match="mark the test"):
        virtual_now()


def test_resume_runs_only_what_has_not_passed(pytester):
    pytester.makepyfile(
        """
        import pathlib, pytest

        @pytest.fixture
        def bad_teardown():
            yield
            assert pathlib.Path("fixed").exists()

        def test_good(): pass
        def test_bad(): assert pathlib.Path("fixed").exists()
        def test_bad_teardown(bad_teardown): pass
        """
    )
    words = ("-p", "tests.plugins.resume", "-p", "no:asyncio", "--resume=passed")
    pytester.runpytest(*words).assert_outcomes(passed=2, failed=1, errors=1)
    (pytester.path / "fixed").touch()
    pytester.runpytest(*words).assert_outcomes(passed=2, deselected=1)
    assert pytester.runpytest(*words).ret == 0
