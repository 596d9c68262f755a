"""`swarmpy stack config`, which needs no daemon."""

import os
import subprocess
import sys


def config(text, **environment):
    words = [sys.executable, "-m", "swarmpy", "stack", "config", "-c", "-"]
    return subprocess.run(
        words, input=text.encode(), capture_output=True, env=os.environ | environment, check=False
    )


def test_prints_utf8_in_any_locale_and_warns_on_stderr():
    done = config(
        "services:\n  a:\n    image: x\n    hostname: zoë\n    cpuset: 1\n", PYTHONIOENCODING="ascii"
    )
    assert (done.returncode, "hostname: zoë" in done.stdout.decode()) == (0, True)
    assert done.stderr.count(b"Warning: ") == 1


def test_typo_reports_line_and_nearest_key():
    done = config("services:\n  a:\n    imgae: x\n")
    assert (done.returncode, done.stdout, b":3: " in done.stderr, b"image" in done.stderr) == (
        1,
        b"",
        True,
        True,
    )
