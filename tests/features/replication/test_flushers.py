"""The test writes of the real flushing process, on a directory without DRBD."""

import pytest

from swarmpy.features.replication.adapter.flushers import Flushers
from swarmpy.features.replication.adapter.writeback import TEST_FILE


@pytest.mark.parametrize("broken", ["files", "."])
async def test_a_test_write_covers_the_volume_and_the_disk_below_it(tmp_path, broken):
    root = tmp_path / "files"
    root.mkdir()
    flushers = Flushers()
    (tmp_path / broken / TEST_FILE).mkdir()
    flushers.start(root)
    try:
        with pytest.raises(IsADirectoryError):
            await flushers.test_write(root)
        (tmp_path / broken / TEST_FILE).rmdir()
        await flushers.test_write(root)
        assert (tmp_path / broken / TEST_FILE).stat().st_size == 4096
    finally:
        await flushers.stop(root)
