import pytest

from swarmpy.model import errors
from swarmpy.pki import authorization

ROLES = {"none", "worker", "manager"}


@pytest.mark.parametrize("rule", authorization.RULES.values(), ids=lambda rule: rule.method)
def test_rules_are_well_formed(rule: authorization.Rule) -> None:
    assert rule.roles <= ROLES
    assert rule.roles, "every method must allow some role"
    assert 0 < rule.max_body <= 16 * authorization.MIB
    assert 0 < rule.max_reply <= 16 * authorization.MIB
    if "none" in rule.roles:
        assert rule.method in {"ca.bundle", "join"}, "a new unauthenticated method needs review"
        assert rule.kind == "call"
        assert rule.max_body <= 8 * authorization.KIB
        assert not rule.own_node
    for role in ROLES:
        assert (authorization.authorize(rule.method, rule.kind, role) is None) == (role in rule.roles)
        other = "call" if rule.kind == "channel" else "channel"
        error = authorization.authorize(rule.method, other, role)
        assert error is not None
        assert error.reason == authorization.UNKNOWN_METHOD


def test_unlisted_method_is_denied() -> None:
    for role in (*ROLES, "admin", ""):
        for method in ("", "nothing", "raft ", "RAFT", "__class__"):
            error = authorization.authorize(method, "call", role)
            assert error is not None
            assert error.message
    assert authorization.authorize("raft", "channel", "admin") is not None


def test_error_codes_exist_in_model() -> None:
    known = {kind.__name__ for kind in errors.ClusterError.__subclasses__()}
    assert set(authorization.ERROR_CODES.values()) <= known
    assert authorization.Denial(authorization.BUSY, "x").code == "Unavailable"


def test_own_node() -> None:
    assert authorization.authorize_body("session", "n1", {"node_id": "n1"}) is None
    assert authorization.authorize_body("session", "n1", {}) is None
    assert authorization.authorize_body("raft", "n1", {"node_id": "n2"}) is None
    assert authorization.authorize_body("nothing", "n1", {"node_id": "n2"}) is None
    error = authorization.authorize_body("session", "n1", {"node_id": "n2"})
    assert error is not None
    assert error.code == "PermissionDenied"


def test_revoked() -> None:
    heard = []
    revoked = authorization.RevocationList(["n1"], ["ab"])
    stop = revoked.subscribe(lambda: heard.append((revoked.check("n2", ""), revoked.check("", "cd"))))
    assert revoked.check("n1", "1").reason == authorization.REVOKED
    assert revoked.check("n2", "ab").reason == authorization.REVOKED
    assert revoked.check("n2", "1") is None
    assert revoked.check("", "") is None
    revoked.replace(["n1"], ["ab"])
    assert heard == [], "nothing changed"
    revoked.revoke(node_id="n2")
    revoked.revoke(serial="cd")
    assert [tuple(map(bool, denials)) for denials in heard] == [(True, False), (True, True)]
    assert all([revoked.check("n1", ""), revoked.check("", "ab")]), "the earlier ones stay"
    revoked.replace([], [])
    assert revoked.check("n1", "ab") is None
    stop()
    revoked.revoke(node_id="n3")
    assert len(heard) == 3
