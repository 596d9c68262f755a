"""`x-canary` in Compose files."""

import pytest

from swarmpy import compose
from swarmpy.model.labels.canary import LABEL


@pytest.fixture
def label(tmp_path):
    def run(*services):
        paths = [tmp_path / f"{number}.yaml" for number in range(len(services))]
        for path, keys in zip(paths, services, strict=True):
            path.write_text(f"services:\n  web: {{image: i, {keys}}}\n")
        project = compose.load(list(map(str, paths)), environ={"SHARE": "7%"})
        return compose.convert(project, "s").services[0]["Labels"].get(LABEL)

    return run


@pytest.mark.parametrize(
    ("services", "expected"),
    [
        (["x-canary: $SHARE"], "7%"),
        (["x-canary: ['5%:2m', 25%]"], "5%:2m,25%"),
        (["x-canary: [5%, 25%]", "x-canary: [10%]"], "10%"),
        (["x-canary: 5%", "x-canary: none"], None),
    ],
)
def test_forms(label, services, expected):
    assert label(*services) == expected


@pytest.mark.parametrize(
    ("keys", "problem"),
    [
        ("x-canary: 10", "is not a step"),
        ("x-canary: []", "is not a step"),
        ("x-canary: $UNSET", "is not a step"),
        ("x-canary: [5%: 2m]", "without a space after the colon"),
        ("x-canary: 5%, deploy: {mode: global}", "mode global"),
        (f"x-canary: 5%, deploy: {{labels: [{LABEL}=6%]}}", "keep one"),
        ("deploy: {x-canary: 5%}", "move it up"),
        ("deploy: {update_config: {x-canary: 5%}}", "move it up"),
    ],
)
def test_errors_name_the_line(label, keys, problem):
    with pytest.raises(compose.ComposeError, match=rf"0\.yaml:2: .*{problem}"):
        label(keys)
