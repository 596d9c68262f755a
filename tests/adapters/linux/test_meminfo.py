"""The host's memory."""

from swarmpy.adapters.linux.meminfo import read_memory


def test_this_host_has_some_of_its_memory_available():
    memory = read_memory()
    assert 0 < memory.available < memory.total


def test_the_cache_of_zfs_is_available_above_its_minimum(tmp_path):
    (tmp_path / "meminfo").write_text(
        "MemTotal: 9 kB\nMemAvailable: 1 kB\nSwapFree: 2 kB\nHugePages_Free: 0\n"
    )
    (tmp_path / "spl/kstat/zfs").mkdir(parents=True)
    (tmp_path / "spl/kstat/zfs/arcstats").write_text(
        "name type data\nc_min 4 500\nsize 4 3500\nl2_size 4 7\n"
    )
    assert read_memory(tmp_path) == (9216, 4024, 2048)
