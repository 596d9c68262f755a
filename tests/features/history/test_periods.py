"""The history's SQLite files."""

from pathlib import Path

from swarmpy.features.history.adapter.periods import PeriodFiles


def test_no_file_is_mapped_because_a_frozen_disk_would_then_stall_the_daemon(tmp_path):
    files = PeriodFiles(tmp_path, 3600, "CREATE TABLE IF NOT EXISTS rows (value);")
    for _ in ("a new file", "an existing one"):
        with files.open(0) as connection:
            connection.execute("INSERT INTO rows VALUES (1)")
        mapped = Path("/proc/self/maps").read_text()
        files.close()
        assert str(tmp_path) not in mapped
