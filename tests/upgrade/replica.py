"""What a release stores about a replicated volume and the memory guard. Both need a kernel of their own, so its nodes
run in User-mode Linux.

`python -m tests.upgrade.replica VERSION` (as root, after `tools/setup.sh replication`) writes the archive again.
"""

import shutil
import sys
import tempfile
from pathlib import Path

from tests.replication import cluster as machines
from tests.replication.cluster import Node, on_each, wait_for
from tests.replication.storage_cases import VOLUME, copies, join
from tests.upgrade import release


def main(version: str) -> None:
    with tempfile.TemporaryDirectory() as place, machines.cluster(Path(place)) as cluster:
        older = Path(place, "release")
        release.check_out(older, version)
        guard = older / "swarmpy/features/memory/agent.py"
        if guard.exists():  # so that it saves its history soon
            guard.write_text(guard.read_text().replace("SAVE_INTERVAL = 600.0", "SAVE_INTERVAL = 5.0"))
        manager, worker, _ = cluster.nodes
        for node in (manager, worker):
            node.use_release(older)
        on_each((manager, worker), Node.boot)
        manager.run(f"swarmpy init --advertise-addr {manager.address} --dispatcher-heartbeat 60s")
        join(worker, manager)
        cluster.wait_ready()
        manager.run(f"docker volume create {VOLUME}")
        manager.run(f"cd {older} && swarmpy volume replicate {VOLUME} --size 64M")
        wait_for("two current copies", lambda: copies(manager) == {"n1": "current", "n2": "current"})
        backup = "swarmpy backup --passphrase-file - /run/cluster.backup"
        manager.run(f"cd {older} && printf '{release.passphrase(version)}' | {backup}")
        files = "-C /var/lib/swarmpy agent/replicas replicas"
        if version in release.since("0.6.0"):
            files += " agent/memory-guard"
        if version in release.since("0.7.0"):
            files += " agent/memory-history"
        files += " -C /run swarmpy-replicas cluster.backup"
        manager.run(f"tar -czf /run/out/replica.tar.gz {files} && sync")
        shutil.copyfile(manager.directory / "out/replica.tar.gz", release.REPLICAS[version])


if __name__ == "__main__":
    main(sys.argv[1])
