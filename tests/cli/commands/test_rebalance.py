"""Usage errors of `service rebalance`, and its opt-out as a flag and in a stack file."""

from pathlib import Path

import pytest

from swarmpy.cli.main import main
from swarmpy.compose import ComposeError, convert, load


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["rebalance"], "either the services to rebalance or --all"),
        (["rebalance", "--all", "web"], "either the services to rebalance or --all"),
        (["create", "--skip-rebalance", "yes", "nginx"], '"--skip-rebalance" flag: use true'),
    ],
)
def test_bad_usage(tmp_path: Path, capsys: pytest.CaptureFixture[str], words: list[str], said: str) -> None:
    assert main(["-H", f"unix://{tmp_path}/none.sock", "service", *words]) != 0
    assert said in capsys.readouterr().err


def test_stack_file_takes_a_yaml_boolean_and_names_the_line_of_a_bad_value(tmp_path: Path) -> None:
    path = tmp_path / "stack.yaml"
    text = (
        "services:\n  web:\n    image: nginx\n    deploy:\n      labels:\n        io.swarmpy.skip-rebalance: "
    )
    path.write_text(text + "true\n")
    assert "'io.swarmpy.skip-rebalance': 'true'" in repr(convert(load([str(path)], environ={}), "s"))
    path.write_text(text + "always\n")
    with pytest.raises(ComposeError, match=r"stack\.yaml:6: .* use true"):
        convert(load([str(path)], environ={}), "s")
