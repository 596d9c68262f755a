"""The adapter on this kernel with a real Engine, and on the files of other configurations."""

import asyncio
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from swarmpy.features.memory.adapter import KernelMemory
from swarmpy.features.memory.plan.pressure import MIB
from tests.contracts.engines import RealHarness, until
from tests.features.memory import kernel

ID = "ab" * 32


@pytest.mark.parametrize(
    "path", [f"docker/{ID}", f"system.slice/docker-{ID}.scope", f"my.slice/docker-{ID}.scope"]
)
def test_a_cgroup_is_found_with_either_driver_and_under_any_parent(tmp_path, path):
    kernel.set_node(tmp_path, 100)
    kernel.write(tmp_path, "proc/7/cgroup", f"0::/{path}/init.scope\n")
    switch = kernel.set_cgroup(tmp_path, path, anon=10, file=900, shmem=20, shmem_thp=2, active_anon=30)
    host = KernelMemory(tmp_path)
    assert host.uses({ID: 7, "cd" * 32: 7}) == {ID: 30 * MIB}
    host.kill(ID)
    assert switch.read_text() == "1"


def test_free_swap_and_the_cache_of_zfs_are_available(tmp_path):
    kernel.set_node(tmp_path, 100, swap=20)
    arcstats = f"name type data\nc_min   4   {50 * MIB}\nsize   4   {550 * MIB}\nhdr_size   4   1\n"
    kernel.write(tmp_path, "proc/spl/kstat/zfs/arcstats", arcstats)
    assert KernelMemory(tmp_path).read(0).available == 620 * MIB


@pytest.mark.lab
def test_a_node_in_a_cgroup_namespace_shares_the_memory_of_its_host():
    program = "from swarmpy.features.memory.adapter import KernelMemory; print(KernelMemory().is_shared())"
    command = ["unshare", "--cgroup", "--mount-proc", sys.executable, "-c", program]
    assert subprocess.check_output(command, text=True) == "True\n"


@pytest.mark.lab
@pytest.mark.full
def test_a_container_is_measured_without_its_page_cache_and_killed_without_the_engine():
    script = (
        "dd if=/dev/zero of=/cached bs=1M count=60; dd if=/dev/zero of=/dev/shm/shared bs=1M count=20; "
        "dd if=/dev/zero bs=20M count=1 | sleep 999"
    )
    host = KernelMemory()

    async def scenario(engine):
        key = await engine.create("hog", real.body("serve", Cmd=["sh", "-c", script]))
        await engine.start(key)
        [container] = await engine.containers(["k=v"])
        real.freeze()
        await until(lambda: asyncio.to_thread(lambda: host.uses({key: container.pid})[key] >= 40 * MIB))
        assert Path(f"/proc/{container.pid}/root/dev/shm/shared").exists()
        assert host.uses({key: 0})[key] < 50 * MIB
        host.kill(key)
        await until(lambda: asyncio.to_thread(lambda: not Path(f"/proc/{container.pid}").exists()))

    with closing(RealHarness()) as real:
        real.run(scenario)
