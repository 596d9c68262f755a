"""What `make release-check` runs, remembers and reports."""

import re
import subprocess

import pytest

from tests.conventions import ROOT
from tests.faults.campaign import CASES
from tests.release_check import FAULTS, RELEASE, RESULTS, STEPS, Step, carry_over, run

FILES = {
    "README.md": "",
    "tests/__init__.py": "",
    "tests/test_a.py": '"""README.md"""\nfrom tests import helper',
    "tests/helper.py": 'COMMAND = "python -m tests.program"',
    "tests/program.py": "",
    "tests/test_b.py": 'FILES = ["script.py", "README.md"]',
    "tests/script.py": "",
    "tests/project/app.py": "",
}


@pytest.fixture
def root(tmp_path):
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    (tmp_path / ".gitignore").write_text(f"{RESULTS}\nran\nfixed\n")
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


def shell(script, *tests, **options):
    return Step(("sh", "-c", script), tests, **options)


def commit(root):
    git = ["git", "-C", root, "-c", "user.name=Test", "-c", "user.email=test@example.com"]
    subprocess.run([*git, "add", "--all"], check=True)
    subprocess.run([*git, "commit", "-q", "--allow-empty", "-m", "A change"], check=True)
    return subprocess.check_output([*git, "describe", "--always"], text=True).strip()


def test_the_release_fits_two_hours_besides_the_shards_and_names_what_exists():
    assert sum(minutes for name, minutes in RELEASE.items() if not name.startswith("shard-")) <= 120
    assert RELEASE.keys() <= STEPS.keys()
    assert set(FAULTS) <= CASES.keys()
    assert [path for step in STEPS.values() for path in step.tests if not any(ROOT.glob(path))] == []


def test_the_manual_names_every_step_and_has_the_same_minutes():
    page = (ROOT / "docs/reference/testing.md").read_text()
    shown = {name: re.sub(r"^shard-\d$", "shard-N", name) for name in STEPS}
    assert [name for name in STEPS if f"`{shown[name]}`" not in page] == []
    assert [name for name, minutes in RELEASE.items() if f"| `{shown[name]}` | {minutes}" not in page] == []


def test_the_last_line_says_whether_all_passed_on_one_commit(root, capsys):
    def verdict(names):
        assert run(root, {name: shell("true") for name in names}) == 0
        return capsys.readouterr().out.splitlines()[-1]

    first = commit(root)
    assert verdict("ab") == f"All steps passed on one commit, {first}."
    second = commit(root)
    assert verdict("ab") == f"All steps passed on one commit, {first}, but the tree is now at {second}."
    assert verdict("abc").startswith("All steps passed, but not on one commit")
    (root / "README.md").write_text("uncommitted")
    assert verdict("d") == f"All steps passed, but not on one commit: {second}-dirty."


@pytest.mark.parametrize(("changed", "on_one_commit"), [("README.md", False), ("source.py", True)])
def test_a_resumed_step_also_counts_the_commit_of_its_earlier_tests(root, capsys, changed, on_one_commit):
    steps = {"a": shell("echo tests/test_a.py::test >{passed_tests}; test -e fixed")}
    commit(root)
    run(root, steps)
    (root / "fixed").touch()
    (root / changed).write_text("changed")
    commit(root)
    assert run(root, steps) == 0
    assert ("passed on one commit" in capsys.readouterr().out) == on_one_commit


def test_only_steps_that_have_not_passed_run(root, capsys):
    steps = {"a": shell("printf a >>ran"), "b": shell("printf b >>ran; test -e fixed")}
    assert run(root, {"a": steps["a"]}) == 0
    assert run(root, steps) == 1
    assert capsys.readouterr().out.endswith("Not passed: b.\n")
    (root / "fixed").touch()
    assert (run(root, steps), run(root, steps), (root / "ran").read_text()) == (0, 0, "abb")
    assert "| b | passed | 2 |" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("changed", "repeated"),
    [
        ("README.md", ""),
        ("source.py", "ab"),
        ("tests/conftest.py", "ab"),
        ("tests/data.txt", "ab"),
        ("tests/project/app.py", "ab"),
        ("tests/test_a.py", "a"),
        ("tests/program.py", "a"),
        ("tests/script.py", "b"),
    ],
)
def test_a_change_repeats_the_steps_that_it_can_affect(root, changed, repeated):
    steps = {name: shell(f"printf {name} >>ran", f"tests/test_{name}.py") for name in "ab"}
    run(root, steps)
    (root / changed).write_text("changed")
    assert (run(root, steps), (root / "ran").read_text()) == (0, f"ab{repeated}")


@pytest.mark.parametrize(
    ("changed", "kept"), [("README.md", "a"), ("tests/helper.py", "b"), ("source.py", "")]
)
def test_a_passed_test_stands_until_its_own_inputs_change(root, changed, kept):
    script = "cp {passed_tests} ran; for n in a b; do echo tests/test_$n.py::test; done >{passed_tests}"
    steps = {"all": shell(script, "*", checks_documentation=True)}
    run(root, steps)
    (root / changed).write_text("changed")
    run(root, steps)
    assert (root / "ran").read_text().split() == [f"tests/test_{name}.py::test" for name in kept]


def test_a_step_does_not_count_if_its_inputs_change_meanwhile(root):
    change = "touch source.py; echo tests/test_a.py::test >{passed_tests}"
    steps = {"a": shell(f"if test -e fixed; then cp {{passed_tests}} ran; else {change}; fi")}
    assert run(root, steps) == 1
    (root / "source.py").rename(root / "fixed")
    assert (run(root, steps), (root / "ran").read_text()) == (0, "")


def test_only_a_pass_is_carried_over_and_only_to_the_present_tree(root, capsys):
    steps = {"a": shell("printf a >>ran"), "b": shell("test -e fixed")}
    run(root, steps)
    (root / "fixed").touch()
    (root / "source.py").write_text("fixed")
    assert carry_over(root, steps, ["a", "b"], "refused") == 2
    assert carry_over(root, steps, ["a"], "only b uses it") == 1
    assert (run(root, steps), (root / "ran").read_text()) == (0, "a")
    assert ": only b uses it |" in capsys.readouterr().out
    (root / "source.py").write_text("changed again")
    assert (run(root, steps), (root / "ran").read_text()) == (0, "aa")
    assert "only b uses it" not in capsys.readouterr().out
