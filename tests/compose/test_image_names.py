"""A stack's built images get names that no other stack from the same repository has."""

import pytest

from swarmpy import compose
from swarmpy.compose import build, image_names

FILE = """
services:
  web: {image: "backend:latest", build: &build {context: ., dockerfile_inline: FROM a, tags: [extra]}}
  migrate: {image: backend, build: *build}
  worker: {image: docker.io/library/backend}
  tagged: {image: extra}
  pulled: {image: "backend:1"}
"""


@pytest.mark.parametrize(
    ("grants", "expected"),
    [
        ((), ["shop-migrate"] * 4),
        (("push=back*", "push=extra"), ["backend:latest", "backend", "docker.io/library/backend", "extra"]),
    ],
)
def test_only_names_without_a_grant_change(tmp_path, grants, expected):
    (tmp_path / "compose.yaml").write_text(FILE)
    model = compose.load([str(tmp_path / "compose.yaml")], environ={}).model
    image_names.use_own_names(model, "shop", lambda name, _: not image_names.may_push("shop", grants, name))
    assert [service["image"] for service in model["services"].values()] == [*expected, "backend:1"]
    [only] = build.builds(model, "shop")
    assert "backend:latest" in (only.image, *only.tags)
