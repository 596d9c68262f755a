"""Node commands when the node object changes between the read and the write."""

import pytest


@pytest.mark.parametrize(
    ("command", "field", "value"),
    [("update --availability drain", "Availability", "drain"), ("promote", "Role", "manager")],
)
@pytest.mark.parametrize(("races", "code"), [(1, 0), (100, 1)])
def test_write_is_retried_on_a_fresh_copy(daemon, swarmpy, monkeypatch, command, field, value, races, code):
    cluster = daemon.cluster
    node = next(node for node in cluster.nodes.values() if node["Spec"]["Role"] == "worker")
    find, left = cluster.node, [races]

    def changing(reference):
        if cluster.requests[-1]["method"] == "POST" and left[0]:
            left[0] -= 1
            node["Version"] = {"Index": cluster.next()}
            node["Spec"]["Labels"] = {"set": "meanwhile"}
        return find(reference)

    monkeypatch.setattr(cluster, "node", changing)
    done = swarmpy("node", *command.split(), node["ID"])
    assert done.code == code
    assert (node["Spec"][field] == value) == (code == 0)
    assert ("out of sequence" in done.err) == (code == 1)
    assert node["Spec"]["Labels"] == {"set": "meanwhile"}
