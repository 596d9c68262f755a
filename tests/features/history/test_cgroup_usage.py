"""Counters from cgroup files, in each layout. tests/e2e/test_idle.py compares them with a real Engine's."""

import pytest

from swarmpy.features.history.adapter.usage import CgroupUsage

ID = "c" * 64
V1 = {
    "cpuacct/{}/cpuacct.usage": "7000\n",
    "memory/{}/memory.stat": "inactive_file 1\ntotal_inactive_file 100\n",
    "memory/{}/memory.usage_in_bytes": "500\n",
}
V2 = {
    "cgroup.controllers": "cpu memory\n",
    "{}/cpu.stat": "usage_usec 7\nuser_usec 5\n",
    "{}/memory.stat": "anon 300\ninactive_file 100\nactive_file 50\n",
    "{}/memory.current": "500\n",
}


@pytest.mark.parametrize("files", [V1, V2], ids=["v1", "v2"])
@pytest.mark.parametrize("group", [f"docker/{ID}", f"system.slice/docker-{ID}.scope", f"custom/{ID}"])
async def test_a_container_is_reported_only_with_all_its_figures(tmp_path, files, group):
    (tmp_path / "proc/9").mkdir(parents=True)
    (tmp_path / "proc/9/cgroup").write_text(f"0::/{group}/init.scope\n")
    for name, text in files.items():
        path = tmp_path / "sys/fs/cgroup" / name.format(group)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    kernel = CgroupUsage(tmp_path)
    found = await kernel.read({ID: 9, "d" * 64: 9})
    assert {key: (one.cpu_time, one.memory_bytes) for key, one in found.items()} == {ID: (7000, 400)}
    path.unlink()
    assert await kernel.read({ID: 9}) == {}
