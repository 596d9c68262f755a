"""IPVS tests in User-mode Linux: the load balancer contract, IPVS specifics and a lossy underlay.

One boot runs the short cases, and a second the long ones.
"""

import ast
from collections.abc import Collection
from xml.etree import ElementTree

import pytest

from tests.conventions import ROOT
from tests.uml import machine

pytestmark = [pytest.mark.uml, pytest.mark.timeout(600)]

MODULES = (
    "ip_vs", "ip_vs_rr", "ip_vs_wrr", "vxlan", "sch_netem", "ipv6", "bridge", "veth", "sctp", "nf_conntrack_netlink", "iptable_mangle", "iptable_nat",
    "iptable_filter", "ip6table_mangle", "ip6table_nat", "ip6table_filter", "xt_mark", "xt_conntrack", "xt_REDIRECT",
    "ipt_REJECT", "ip6t_REJECT",
)  # fmt: skip
FILES = (
    "tests/contracts/test_balancer.py",
    "tests/uml/ipvs_cases.py",
    "tests/uml/list_cases.py",
    "tests/uml/loss_cases.py",
    "tests/uml/sctp_cases.py",
)
CASES = {
    f"{file}::{case.name}"
    for file in FILES
    for case in ast.parse((ROOT / file).read_text()).body
    if isinstance(case, ast.FunctionDef | ast.AsyncFunctionDef)
    and case.name.startswith("test_")
    and any(parameter.arg == "balancer" for parameter in case.args.args)
}
LONG = {
    "tests/uml/ipvs_cases.py::test_any_sequence_of_updates_leaves_the_last_table",
    "tests/uml/ipvs_cases.py::test_one_change_among_1000_services",
    "tests/uml/list_cases.py::test_list_is_complete_despite_concurrent_removals",
    "tests/uml/loss_cases.py::test_services_over_a_lossy_underlay",
}
SHORT = CASES - LONG


def run(cases: Collection[str]) -> dict[str, list[str]]:
    """Return each case's results by name, one per parameter set."""
    options = ("-p", "tests.plugins.event_loops", "-rP", "-o", "timeout=200", "--junitxml=/run/out/junit.xml")
    done = machine.run(
        machine.pytest_command(*options, *sorted(cases, reverse=True)),
        modules=MODULES,
        environment={"SWARMPY_BALANCER": "ipvs"},
        deadline=560,
    )
    print(done.output)
    assert "junit.xml" in done.files, done.output
    found: dict[str, list[str]] = {}
    for case in ElementTree.fromstring(done.files["junit.xml"]).iter("testcase"):
        where = case.attrib["classname"].replace(".", "/")
        bad = [item for item in case if item.tag in ("failure", "error", "skipped")]
        text = "\n".join(f"{item.tag}: {item.attrib.get('message', '')}\n{item.text or ''}" for item in bad)
        found.setdefault(f"{where}.py::{case.attrib['name'].partition('[')[0]}", []).append(text)
    return found


def assert_passed(results: list[str]) -> None:
    failures = [text for text in results if text]
    assert not failures, "\n\n".join(failures)


@pytest.fixture(scope="module")
def outcomes() -> dict[str, list[str]]:
    return run(SHORT)


@pytest.fixture(scope="module")
def long_outcomes() -> dict[str, list[str]]:
    return run(LONG)


def test_exactly_the_expected_cases_ran(outcomes: dict[str, list[str]]) -> None:
    assert outcomes.keys() == SHORT
    assert len(SHORT) > 20


@pytest.mark.full
@pytest.mark.parametrize("case", sorted(LONG))
def test_long_cases_on_a_kernel_with_ipvs(long_outcomes: dict[str, list[str]], case: str) -> None:
    assert_passed(long_outcomes[case])


@pytest.mark.parametrize("case", sorted(SHORT))
def test_on_a_kernel_with_ipvs(outcomes: dict[str, list[str]], case: str) -> None:
    assert_passed(outcomes[case])
