"""`--autoscale` as a flag, and as a label in a stack file."""

from pathlib import Path

import pytest

from swarmpy.cli.main import main
from swarmpy.compose import ComposeError, convert, load


def test_bad_value_names_the_flag(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["service", "create", "--autoscale", "min=2,cpu=70", "nginx"]) == 125
    assert '"--autoscale" flag: max is missing' in capsys.readouterr().err


@pytest.mark.parametrize(
    ("lines", "said"),
    [
        (
            "deploy:\n      labels:\n        a: b\n        io.swarmpy.autoscale: max=3",
            ":7: .* there is no target",
        ),
        ("deploy:\n      labels:\n      - a=b\n      - io.swarmpy.autoscale=cpu=3", ":7: .* max is missing"),
        (
            "deploy:\n      mode: global\n      labels: [ 'io.swarmpy.autoscale=max=3,cpu=3' ]",
            ":6: .* mode global",
        ),
        ("labels:\n      io.swarmpy.autoscale: max=3,cpu=3", ":5: .* under deploy.labels"),
    ],
)
def test_bad_label_names_the_file_and_line(tmp_path: Path, lines: str, said: str) -> None:
    path = tmp_path / "stack.yaml"
    path.write_text(f"services:\n  web:\n    image: nginx\n    {lines}\n")
    with pytest.raises(ComposeError, match=f"stack.yaml{said}"):
        convert(load([str(path)], environ={}), "s")
