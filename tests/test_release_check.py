"""What `make release-check` remembers."""

import subprocess

import pytest

from tests.release_check import RESULTS, run


@pytest.fixture
def root(tmp_path):
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    (tmp_path / ".gitignore").write_text(f"{RESULTS}\nran\nfixed\n")
    return tmp_path


def test_only_steps_that_have_not_passed_on_this_tree_run(root, capsys):
    steps = {"a": ("sh", "-c", "printf a >>ran"), "b": ("sh", "-c", "printf b >>ran; test -e fixed")}
    assert run(root, steps, ["a"]) == 1
    assert "| b | not run |" in capsys.readouterr().out
    assert run(root, steps) == 1
    assert "| b | FAILED |" in capsys.readouterr().out
    (root / "fixed").touch()
    assert (run(root, steps), run(root, steps), (root / "ran").read_text()) == (0, 0, "abb")
    assert "| b | passed | 2 |" in capsys.readouterr().out
    (root / "source.py").touch()
    assert (run(root, steps), (root / "ran").read_text()) == (0, "abbab")


def test_a_step_does_not_count_if_the_tree_changes_meanwhile(root):
    assert run(root, {"a": ("touch", "source.py", "{passed_tests}")}) == 1
    (root / "source.py").unlink()
    assert run(root, {"a": ("sh", "-c", "test ! -e {passed_tests} && touch ran")}) == 0
    assert (root / "ran").exists()
