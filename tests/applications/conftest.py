import pytest

pytest.register_assert_rewrite("tests.applications.deployment", "tests.applications.steps")
