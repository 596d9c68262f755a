"""Checks that a loaded cluster state has the features that a released version stored in it."""

from tests.upgrade.release import passphrase


def of_0_3(objects):
    """Leave out what only later releases have: the followed stack, its preview, `wiki` and `broken`."""
    return [one for one in objects if "blog" not in one.name and one.name not in ("wiki", "broken")]


def check_features_of_0_3(state, version):
    web = state.service_named("shop_web")
    assert sorted(route.host for route in web.view.routes) == ["secure.test", "shop.test"]
    assert (web.canary.state, web.canary.percent) == ("running", 25)
    assert [(one.host, one.issuer, bool(one.key)) for one in state.certificates] == [
        ("secure.test", "internal", True)
    ]
    assert sorted((one.number, one.message, one.state) for one in state.releases if one.stack == "shop") == [
        (1, "first", "succeeded"),
        (2, "second", "running"),
    ]
    assert [(user.name, user.role, user.stacks) for user in of_0_3(state.users)] == [
        ("ci", "deployer", ("shop",))
    ]
    assert sorted(state.grants["shop"].grants) == ["host=secure.test", "host=shop.test"]
    assert [receiver.name for receiver in state.receivers] == ["ops"]
    cluster = state.cluster
    assert (cluster.api.port, cluster.volume_affinity, cluster.disk_threshold) == (2376, "auto", 85)
    assert (cluster.log_rotation, cluster.ingress_isolation) == (True, True)
    assert cluster.snapshots.repository.password == passphrase(version)
    assert cluster.wireguard is not None
