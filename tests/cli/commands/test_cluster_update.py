"""Commands that write the cluster object when it changes between the read and the write."""

import pytest

from tests.cli.fake_swarm_daemon import Handler


@pytest.mark.parametrize(
    "command",
    ["swarm update --task-history-limit 2", "join-token --rotate worker", "swarm unlock-key --rotate"],
)
@pytest.mark.parametrize(("races", "code"), [(1, 0), (100, 1)])
def test_write_is_retried_on_a_fresh_copy(daemon, swarmpy, monkeypatch, command, races, code):
    cluster = daemon.cluster
    cluster.swarm_spec["EncryptionConfig"] = {"AutoLockManagers": True}
    serve, left = Handler.serve_swarm, [races]

    def changing(self, cluster, rest, query, body):
        if rest == "update" and left[0]:
            left[0] -= 1
            cluster.next()
            cluster.swarm_spec["Labels"] = {"set": "meanwhile"}
        return serve(self, cluster, rest, query, body)

    monkeypatch.setattr(Handler, "serve_swarm", changing)
    done = swarmpy(*command.split())
    assert done.code == code
    assert ("out of sequence" in done.err) == (code == 1)
    assert cluster.swarm_spec["Labels"] == {"set": "meanwhile"}
