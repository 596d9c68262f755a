"""tests/bench/interfaces times every command and every request of the dashboard, or says why it does not."""

import re

from swarmpy.web.operations import ACTIONS, QUERIES
from tests.bench.interfaces import cases


def timed(*scripts: str) -> list[str]:
    return [f"{case.text} " for script in scripts for case in cases.parse(script) if case.kind != "setup"]


def test_each_command_of_the_reference_is_timed_or_has_a_reason() -> None:
    lines = timed(cases.CLI_READS, cases.CLI_WRITES)
    commands = cases.reference_commands()
    untimed = {name for name in commands if not any(line.startswith(f"{name} ") for line in lines)}
    assert untimed == cases.NOT_TIMED.keys()


def test_each_request_of_the_dashboard_is_timed_or_has_a_reason() -> None:
    lines = timed(cases.DASHBOARD)
    requests = [*(f"GET {path}" for path in QUERIES), *(f"POST {path}" for path in ACTIONS)]
    patterns = {request: re.sub(r"\{\w+\}", "[^/ ]+", request) + " " for request in requests}
    untimed = {
        request for request in requests if not any(re.match(patterns[request], line) for line in lines)
    }
    assert untimed == cases.NOT_TIMED_REQUESTS.keys()
