"""Bind mounts and redeployments of stacks on a real cluster."""

import json

import pytest

from tests.e2e.cluster import wait_until
from tests.e2e.stacks import deploy, get, nodes_of, shell, task_ids

pytestmark = pytest.mark.lab


def logged(cluster, text):
    return cluster.swarmpy("stack", "logs", "s").stdout.count(text)


@pytest.mark.full
def test_project_file_is_shipped_and_data_stays_on_its_node(cluster, tmp_path):
    """Each node has its own /etc, and only m1 sees the project's folder."""
    data = f"/etc/{tmp_path.name}"
    folder = tmp_path / "project"
    folder.mkdir()
    (folder / "site.conf").write_text("first\n")
    for node in cluster.managers[1:] + cluster.workers:
        cluster.exec_on(node, "mount", "-t", "tmpfs", "none", str(folder))
    cluster.exec_on("w1", "sh", "-c", f"mkdir {data} && echo rows > {data}/table")
    cluster.exec_on("w2", "mkdir", data)
    services = {
        "web": shell("cat /site.conf", volumes=["./site.conf:/site.conf:ro"], deploy={"replicas": 3}),
        "db": shell("cat /data/table", volumes=[f"{data}:/data"]),
        "cache": shell("touch /cache/entry", volumes=["./cache:/cache"]),
    }

    typo = {"web": shell("true", volumes=["./sight.conf:/site.conf:ro"])}
    assert f"+ directory {folder}/cache" in deploy(cluster, folder, {"services": services}, "--plan").stdout
    assert not (folder / "cache").exists()

    output = deploy(cluster, folder, {"services": services}).stdout
    assert "site.conf is sent to the nodes as config s_site.conf-" in output
    assert (nodes_of(cluster, "s_db"), nodes_of(cluster, "s_cache")) == ({"w1"}, {"m1"})
    assert len(nodes_of(cluster, "s_web")) == logged(cluster, "| first") == 3
    assert (folder / "cache/entry").exists()
    assert "Rejected" not in cluster.swarmpy("stack", "ps", "s").stdout
    assert "is up to date" in deploy(cluster, folder, {"services": services}).stdout

    refused = deploy(cluster, folder, {"services": services | typo}, check=False)
    assert "sight.conf exists on no node" in refused.stderr

    before = task_ids(cluster, "s_db", "s_cache")
    (folder / "site.conf").write_text("second\n")
    deploy(cluster, folder, {"services": services})
    assert (logged(cluster, "| second"), logged(cluster, "| rows")) == (3, 1)
    assert task_ids(cluster, "s_db", "s_cache") == before
    cluster.swarmpy("stack", "rm", "s")


@pytest.mark.full
def test_recreate_applies_what_no_update_can_and_keeps_volumes(cluster, tmp_path):
    script = "echo start >> /data/log; echo starts=$$(wc -l < /data/log)"
    document = {"services": {"db": shell(script, volumes=["data:/data"])}, "volumes": {"data": None}}
    deploy(cluster, tmp_path, document)
    [node] = nodes_of(cluster, "s_db")

    document["networks"] = {"default": {"internal": True}}
    refused = deploy(cluster, tmp_path, document, check=False)
    assert (refused.returncode, "--recreate" in refused.stderr) == (1, True)
    deploy(cluster, tmp_path, document, "--recreate")
    assert json.loads(cluster.swarmpy("network", "inspect", "s_default").stdout)[0]["Internal"]
    assert logged(cluster, "starts=2") == 1

    document["services"]["db"]["deploy"] |= {"mode": "global"}
    assert "--recreate" in deploy(cluster, tmp_path, document, check=False).stderr
    deploy(cluster, tmp_path, document, "--recreate")
    lines = cluster.swarmpy("stack", "logs", "s", "db").stdout.splitlines()
    assert [f"@{node} " in line for line in lines if "starts=3" in line] == [True]
    assert "is up to date" in deploy(cluster, tmp_path, document, "--recreate").stdout

    document["services"]["db"]["volumes"].append("/scratch")
    document["services"]["db"]["deploy"]["labels"] = {"io.swarmpy.volume-affinity": "preferred"}
    deploy(cluster, tmp_path, document)
    del document["networks"]
    refused = deploy(cluster, tmp_path, document, "--recreate", check=False)
    assert "would delete its anonymous volume at /scratch" in refused.stderr
    cluster.swarmpy("stack", "rm", "s")


@pytest.mark.full
def test_services_swap_their_ports(cluster, tmp_path):
    def document(first, second):
        serve = "mkdir /w; echo {} > /w/index.html; httpd -p 80 -h /w"
        ports = {"a": first, "b": second}
        return {"services": {key: shell(serve.format(key), ports=[f"{ports[key]}:80"]) for key in ports}}

    deploy(cluster, tmp_path, document(8091, 8092))
    assert "it first releases port" in deploy(cluster, tmp_path, document(8092, 8091)).stdout
    wait_until(
        lambda: (get(cluster, 8091), get(cluster, 8092)) == ("b\n", "a\n"), 30, "the ports are swapped"
    )
    cluster.swarmpy("stack", "rm", "s")
