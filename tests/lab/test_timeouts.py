"""Scaling of all lab timeouts by one factor, for slow or emulated hosts."""

import pytest

from swarmpy.lab import processes
from swarmpy.lab.errors import LabError
from swarmpy.lab.processes import timeout_scale, wait_until


@pytest.mark.parametrize(("given", "found"), [("1", 1.0), ("2.5", 2.5), ("100", 100.0)])
def test_scale_is_read_from_environment(monkeypatch: pytest.MonkeyPatch, given: str, found: float) -> None:
    monkeypatch.setenv("SWARMPY_LAB_PATIENCE", given)
    assert timeout_scale() == found


@pytest.mark.parametrize(("usual", "least", "most"), [(10.0, 1.0, 1.0), (1e-5, 5.0, 100.0)])
def test_scale_defaults_to_cpu_slowdown(
    monkeypatch: pytest.MonkeyPatch, usual: float, least: float, most: float
) -> None:
    monkeypatch.delenv("SWARMPY_LAB_PATIENCE", raising=False)
    monkeypatch.setattr(processes, "_slowdown_cache", (float("-inf"), 1.0))
    monkeypatch.setattr(processes, "SLOW_CPU_BASELINE", usual)
    assert least <= timeout_scale() <= most
    monkeypatch.setattr(processes, "SLOW_CPU_BASELINE", 1 / usual)
    assert least <= timeout_scale() <= most, "the measurement is cached"


@pytest.mark.parametrize("given", ["", "much", "0", "0.5", "-3", "nan", "inf", "101"])
def test_invalid_scale_is_rejected(monkeypatch: pytest.MonkeyPatch, given: str) -> None:
    monkeypatch.setenv("SWARMPY_LAB_PATIENCE", given)
    with pytest.raises(LabError, match=f"SWARMPY_LAB_PATIENCE must be a number from 1 to 100, not '{given}'"):
        timeout_scale()


def test_wait_until_applies_scale(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SWARMPY_LAB_PATIENCE", "3")
    with pytest.raises(LabError, match=r"nothing came \(waited 0\.15 s\)"):
        wait_until(lambda: False, 0.05, "nothing came")
