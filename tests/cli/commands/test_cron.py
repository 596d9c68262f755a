"""`--schedule` and its companions as flags, and as labels in a stack file."""

from pathlib import Path

import pytest

from swarmpy.cli.main import main
from swarmpy.compose import ComposeError, convert, load


def test_bad_value_names_the_flag(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["service", "create", "--schedule", "0 0 31 4 *", "nginx"]) == 125
    assert '"--schedule" flag: it would never run' in capsys.readouterr().err


@pytest.mark.parametrize(
    ("labels", "said"),
    [
        (["schedule: 0 25 * * *"], ":7: .* bad hour"),
        (["schedule: '@daily'", "schedule-timezone: Berlin"], ":8: .* unknown time zone"),
        (["schedule-suspend: true"], ":7: .* needs a schedule"),
    ],
)
def test_bad_label_names_the_file_and_line(tmp_path: Path, labels: list[str], said: str) -> None:
    path = tmp_path / "stack.yaml"
    head = "services:\n  job:\n    image: nginx\n    deploy:\n      mode: global-job\n      labels:\n"
    path.write_text(head + "".join(f"        io.swarmpy.{label}\n" for label in labels))
    with pytest.raises(ComposeError, match=f"stack.yaml{said}"):
        convert(load([str(path)], environ={}), "s")
