"""`depends_on` in Compose files."""

import pytest

from swarmpy import compose
from swarmpy.model.labels.dependencies import LABEL

FILE = """\
services:
  db: {image: i}
  job: {image: i, deploy: {mode: replicated-job}, profiles: [migrate]}
  app:
    image: i
    depends_on:
      %s
"""


@pytest.fixture
def load(tmp_path):
    def run(*texts, profiles=()):
        paths = [tmp_path / f"{number}.yaml" for number in range(len(texts))]
        for path, text in zip(paths, texts, strict=True):
            path.write_text(text)
        project = compose.load(list(map(str, paths)), environ={}, profiles=profiles)
        stack = compose.convert(project, "s")
        paths[0].write_text(project.dump())
        assert compose.convert(compose.load([str(paths[0])], environ={}), "s").services == stack.services
        return stack.services[0]["Labels"].get(LABEL), " ".join(stack.warnings)

    return run


def test_conditions_merge_with_overrides_and_the_label(load):
    override = """services: {app: {depends_on: {job: {condition: service_completed_successfully}},
        deploy: {labels: {io.swarmpy.depends-on: proxy}}}}"""
    found = load(FILE % "db: {condition: service_healthy}", override, profiles=["migrate"])
    assert found == ("proxy:started,s_db:healthy,s_job:completed", "")


@pytest.mark.parametrize(
    ("entry", "label", "warning"),
    [
        ("- job", None, "its profile is not selected"),
        ("db: {required: false, restart: true}", "s_db:started", ""),
    ],
)
def test_warnings(load, entry, label, warning):
    found, warnings = load(FILE % entry)
    assert found == label
    assert warning in warnings


@pytest.mark.parametrize(
    ("entry", "error"),
    [
        ("job: {}", "select its profile"),
        ("apps: {}", 'did you mean "app"'),
        ("app: {}", "cycle app -> app"),
        ("db: {condition: healthy}", "use one of: service_started"),
    ],
)
def test_errors_name_the_line(load, entry, error):
    with pytest.raises(compose.ComposeError, match=f"0.yaml:7: .*{error}"):
        load(FILE % entry)
