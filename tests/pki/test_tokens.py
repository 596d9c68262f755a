import hashlib
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.pki import tokens
from swarmpy.pki.errors import TokenError, WrongClusterError

DIGEST = hashlib.sha256(b"root").digest()


@given(st.binary(min_size=32, max_size=32), st.binary(min_size=16, max_size=16))
def test_round_trip(digest: bytes, secret: bytes) -> None:
    text = tokens.make_token(digest, lambda size: secret)
    assert len(text) == len("SWMTKN-1-") + 50 + 1 + 25
    assert tokens.parse_token(text) == tokens.JoinToken(digest, secret)
    assert text == tokens.parse_token(text).text()


def test_format_matches_swarm() -> None:
    # The largest values fit: 36^50 > 2^256 and 36^25 > 2^128.
    text = tokens.make_token(b"\xff" * 32, lambda size: b"\x00" * 15 + b"\x24")
    assert text.startswith("SWMTKN-1-6dp5qcb22im238nr3wvp0ic7q99w035jmy2iw7i6n43d37jtof-")
    assert text.endswith("-" + "0" * 23 + "10")


def test_repr_hides_secrets() -> None:
    token = tokens.parse_token(tokens.make_token(DIGEST, lambda size: b"\xaa" * size))
    assert "aa" not in repr(token).split("digest")[1].rpartition("'")[2]
    assert "secret" not in repr(token)


@given(st.text(max_size=120))
def test_arbitrary_text_parses_or_is_rejected(text: str) -> None:
    with pytest.raises(TokenError) as caught:
        tokens.parse_token(text)
    assert len(text) < 12 or text not in str(caught.value)


@given(st.text("0123456789abcdefghijklmnopqrstuvwxyz", min_size=50, max_size=50),
       st.text("0123456789abcdefghijklmnopqrstuvwxyz", min_size=25, max_size=25))  # fmt: skip
def test_arbitrary_digits_parse_or_overflow(digest: str, secret: str) -> None:
    text = f"SWMTKN-1-{digest}-{secret}"
    if int(digest, 36) < 1 << 256 and int(secret, 36) < 1 << 128:
        assert tokens.parse_token(text).text() == text
    else:
        with pytest.raises(TokenError, match="too large"):
            tokens.parse_token(text)


def test_roles_by_secret() -> None:
    kept = {role: tokens.make_token(DIGEST) for role in ("worker", "manager")}
    for role, text in kept.items():
        assert tokens.role_of_token(text, kept) == role
    with pytest.raises(TokenError, match="not current"):
        tokens.role_of_token(tokens.make_token(DIGEST), kept)
    with pytest.raises(WrongClusterError, match="another cluster"):
        tokens.role_of_token(tokens.make_token(hashlib.sha256(b"x").digest()), kept)
    stolen = kept["manager"].replace(kept["manager"][9:59], tokens.make_token(bytes(32))[9:59])
    with pytest.raises(WrongClusterError):
        tokens.role_of_token(stolen, kept)
    with pytest.raises(TokenError, match="invalid join token"):
        tokens.role_of_token(kept["worker"] + " ", kept)


def test_digest_check() -> None:
    token = tokens.parse_token(tokens.make_token(DIGEST))
    token.check_digest(DIGEST)
    with pytest.raises(WrongClusterError, match="belongs to another cluster"):
        token.check_digest(bytes(32))


def test_unlock_keys() -> None:
    text = tokens.make_unlock_key()
    assert re.fullmatch("SWMKEY-1-[A-Za-z0-9+/]{43}", text)
    assert tokens.make_unlock_key() != text
