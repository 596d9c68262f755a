"""The test writes of the real flushing process, on a directory without DRBD."""

import pytest

from swarmpy.features.replication.adapter.flushers import Flushers
from swarmpy.features.replication.adapter.writeback import TEST_FILE


async def test_each_test_write_returns_its_own_result(tmp_path):
    flushers = Flushers()
    (tmp_path / TEST_FILE).mkdir()
    flushers.start(tmp_path)
    try:
        with pytest.raises(IsADirectoryError):
            await flushers.test_write(tmp_path)
        (tmp_path / TEST_FILE).rmdir()
        await flushers.test_write(tmp_path)
        assert (tmp_path / TEST_FILE).stat().st_size == 4096
    finally:
        await flushers.stop(tmp_path)
