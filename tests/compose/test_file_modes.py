"""The advice for a decimal file mode can be followed."""

import re
from pathlib import Path

import pytest

from swarmpy import compose


def load(mode):
    Path("compose.yaml").write_text(
        f"services: {{web: {{image: web, configs: [{{source: a, mode: {mode}}}]}}}}\n"
        "configs: {a: {content: x}}"
    )
    stack = compose.convert(compose.load(["compose.yaml"], environ={}), "shop")
    return stack.services[0]["TaskTemplate"]["ContainerSpec"]["Configs"][0]["File"]["Mode"], stack.warnings


@pytest.mark.parametrize(("mode", "meant"), [(292, [0o444]), (288, [0o440]), (440, [0o440, 0o670])])
def test_each_advised_mode_is_accepted_without_a_warning(mode, meant):
    _, [warning] = load(mode)
    advised = [load(text) for text in re.findall(r"\d+", warning.partition("; ")[2])]
    assert [value for value, warnings in advised if not warnings] == meant
