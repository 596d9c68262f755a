"""An external network must have the protection that the file asks for."""

import pytest

from swarmpy import compose
from swarmpy.features.stacks.cli.external import unprotected_networks


@pytest.mark.parametrize(
    ("setting", "field", "word"),
    [
        ("internal: true", {"Internal": True}, "internal"),
        ("driver_opts: {encrypted: ''}", {"Options": {"encrypted": "true"}}, "encrypted"),
    ],
)
def test_missing_protection_is_refused(tmp_path, setting, field, word):
    path = tmp_path / "c.yaml"
    path.write_text(
        f"services: {{a: {{image: x}}}}\nnetworks: {{default: {{external: true, name: n, {setting}}}}}"
    )
    project = compose.load([str(path)], environ={})
    assert not list(unprotected_networks(lambda: [{"Name": "n"} | field], project, "s"))
    [error] = unprotected_networks(lambda: [{"Name": "n"}], project, "s")
    assert f":2: the external network n is not {word}" in str(error)
