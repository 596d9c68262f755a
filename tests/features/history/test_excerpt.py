"""Which of a task's last lines the timeline quotes."""

import pytest

from swarmpy.features.history.plan.excerpt import LINES, excerpt

GUNICORN = [
    "Traceback (most recent call last):",
    *['  File "util.py", line 384, in import_app', "    mod = import_module(module)"] * 12,
    "ModuleNotFoundError: No module named 'shop'",
    "[7] [INFO] Worker exiting (pid: 7)",
    "[1] [INFO] Shutting down: Master",
    "[1] [INFO] Reason: Worker failed to boot.",
]
NODE = ["Error: no shop", *["    at load (loader:1:2)"] * 10, "  code: 'ENOENT'", "}", "", "Node.js v18.19.0"]
JAVA = ["java.lang.IllegalStateException: no shop", *["\tat Main.run(Main.java:7)"] * 30]


@pytest.mark.parametrize("output", [GUNICORN, NODE, JAVA])
def test_a_stack_trace_does_not_hide_its_message(output):
    shown = excerpt(["starting"] * 10 + output)
    assert len(shown) == LINES
    assert any("shop" in line for line in shown)
    assert shown[-1].endswith(output[-1].strip())


def test_short_or_wholly_indented_output_is_not_folded():
    lines = [f"  setting {number} is missing" for number in range(9)]
    assert excerpt(["invalid:", *lines[:4]]) == ["invalid:", *lines[:4]]
    assert excerpt(lines) == lines[-LINES:]


def test_colours_and_blank_lines_are_left_out():
    assert excerpt(["\x1b[1;31mERROR\x1b[0m no shop\r\n", "\x1b[0m\n"]) == ["ERROR no shop"]
