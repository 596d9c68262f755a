"""The same reasons are found in what 0.4.0 wrote and in what this version writes."""

import json
from functools import partial
from pathlib import Path

import pytest

from swarmpy.client.errors import error_reason
from swarmpy.model import status_text
from tests.upgrade.status_samples import samples

RELEASED = json.loads(Path(__file__).with_name("statuses-0.4.0.json").read_text())
READERS = {
    "pending": status_text.pending_reason,
    "update": status_text.update_reason,
    "duplicate": status_text.duplicate_address,
    "error": partial(error_reason, 500),
}


@pytest.fixture(scope="module")
def current():
    return json.loads(json.dumps(samples()))


@pytest.mark.parametrize("kind", READERS)
def test_reasons_are_found(kind, current):
    for statuses in (RELEASED[kind], current[kind]):
        assert [READERS[kind](status) for status in statuses.values()] == list(statuses)


def test_stored_messages_that_serve_as_codes_are_unchanged(current):
    assert current["constants"] == RELEASED["constants"]


def test_a_missing_object_named_page_is_no_unknown_route():
    assert error_reason(404, "page not found") == "unknown-route"
    assert error_reason(404, "node page not found") == "other"
