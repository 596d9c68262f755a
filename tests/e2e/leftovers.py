"""What swarmpy must remove from its nodes by itself once all services and networks are gone."""

from swarmpy.adapters.linux.task_mounts import ROOT
from swarmpy.adapters.overlay.naming import NAMESPACE_PREFIX, namespace_name
from swarmpy.lab import lab as labs
from tests.e2e.cluster import Cluster, wait_until

_SCRIPT = f"""
export DOCKER_HOST=unix:///run/docker.sock
docker ps -a --filter label=com.docker.swarm.task.id --format 'container {{{{.Names}}}}'
ls /run/netns | sed -n 's/^{NAMESPACE_PREFIX}/namespace &/p'
[ ! -d {ROOT} ] || find {ROOT} -mindepth 2 -maxdepth 2 -printf 'task files %p\\n'
ps -eo comm= | sed -n -E 's/^(restic|rclone|rsync|haproxy|keepalived)$/process &/p'
for space in /proc/1/ns/net /run/netns/*; do
    nsenter --net="$space" nft list ruleset | grep -w "$1" | sed 's/^/rule /'
done
"""


def assert_nothing_left(cluster: Cluster, port: int) -> None:
    """Assert that no node has anything of a removed service, such as a rule for its published `port`."""
    ingress = cluster.swarmpy("network", "inspect", "--format", "{{.Id}}", "ingress").stdout.strip()
    expected = {f"namespace {namespace_name(ingress)}"}
    found: list[str] = []

    def is_clean() -> bool:
        found.clear()
        for node in cluster.managers + cluster.workers:
            done = labs.run_on_node(cluster.lab, node, ["sh", "-ec", _SCRIPT, "sh", str(port)])
            found.extend(f"{node}: {line}" for line in done.stdout.splitlines() if line not in expected)
            found.extend([f"{node}: cannot be examined: {done.stderr}"] if done.returncode else [])
        return not found

    try:
        wait_until(is_clean, 60, "the nodes have removed everything")
    except AssertionError as error:
        raise AssertionError("\n".join([str(error), *found])) from None
