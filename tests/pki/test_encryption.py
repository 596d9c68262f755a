import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarmpy.pki import encryption
from swarmpy.pki.encryption import AesGcmEncryptor, DataKeys, PlaintextEncryptor
from swarmpy.pki.errors import EncryptionError, LockedError

KEY, OTHER = bytes(range(32)), bytes(32)
ENCRYPTOR = AesGcmEncryptor(KEY)


@pytest.mark.parametrize("sealer", [ENCRYPTOR, PlaintextEncryptor()], ids=["real", "plain"])
@settings(max_examples=60)
@given(data=st.binary(max_size=200), aad=st.binary(max_size=40), other=st.binary(max_size=40))
def test_round_trip_and_associated_data(sealer, data: bytes, aad: bytes, other: bytes) -> None:
    sealed = sealer.encrypt(data, aad)
    assert sealer.decrypt(sealed, aad) == data
    if other != aad:
        with pytest.raises(EncryptionError):
            sealer.decrypt(sealed, other)


@settings(max_examples=200)
@given(st.data())
def test_any_bit_flip_is_detected(data) -> None:
    sealed = bytearray(ENCRYPTOR.encrypt(b"some secret text", b"here"))
    sealed[data.draw(st.integers(0, len(sealed) - 1))] ^= 1 << data.draw(st.integers(0, 7))
    with pytest.raises(EncryptionError):
        ENCRYPTOR.decrypt(bytes(sealed), b"here")


@settings(max_examples=200)
@given(st.binary(max_size=200))
def test_arbitrary_bytes_fail_to_decrypt(data: bytes) -> None:
    for encryptor in (ENCRYPTOR, PlaintextEncryptor()):
        with pytest.raises(EncryptionError):
            encryptor.decrypt(data)


def test_ciphertext_size_and_randomization() -> None:
    one, two = ENCRYPTOR.encrypt(b"x"), ENCRYPTOR.encrypt(b"x")
    assert one != two
    assert len(one) == 1 + encryption.OVERHEAD
    assert b"secret text" not in ENCRYPTOR.encrypt(b"secret text")


def test_decryption_needs_same_key_but_not_same_instance() -> None:
    sealed = ENCRYPTOR.encrypt(b"x")
    assert AesGcmEncryptor(KEY).decrypt(sealed) == b"x"
    with pytest.raises(EncryptionError, match="does not have"):
        AesGcmEncryptor(OTHER).decrypt(sealed)
    assert AesGcmEncryptor(OTHER, KEY).decrypt(sealed) == b"x"


def test_salt_rotates_before_nonce_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encryption, "_MESSAGES_PER_SALT", 3)
    encryptor = AesGcmEncryptor(KEY)
    made = [encryptor.encrypt(b"x") for _ in range(300)]
    assert len({item[:21] for item in made}) == 100
    assert all(encryptor.decrypt(item) == b"x" for item in made)


def test_key_sizes() -> None:
    for keys in ((), (b"short",)):
        with pytest.raises(EncryptionError):
            AesGcmEncryptor(*keys)


def test_key_file_loads_without_autolock(store) -> None:
    made = DataKeys.create(store)
    assert DataKeys.load(store) == made
    assert made.encryptor().decrypt(DataKeys.load(store).encryptor().encrypt(b"x")) == b"x"
    with pytest.raises(EncryptionError, match="already has a data key"):
        DataKeys.create(store)


def test_autolock(store) -> None:
    kek = b"k" * 32
    made = DataKeys.create(store, kek)
    with pytest.raises(LockedError, match="locked"):
        DataKeys.load(store)
    with pytest.raises(EncryptionError, match="invalid unlock key"):
        DataKeys.load(store, b"x" * 32)
    assert DataKeys.load(store, kek).keys == made.keys
    text = store.files[encryption.KEY_FILE].decode()
    assert "kek" not in json.loads(text)
    assert repr(made).count("b'") == 0


@pytest.mark.parametrize(
    "damage",
    [
        b"",
        b"{}",
        b"[]",
        b"\xff",
        b'{"autolock": false, "keys": [], "kek": ""}',
        b'{"autolock": true, "keys": ["AAAA"]}',
        b'{"autolock": false, "keys": 3, "kek": "AAAA"}',
        b'{"autolock": false, "keys": ["AAAA"], "kek": "AAAA"}',
    ],
)
def test_corrupt_key_file_raises_encryption_error(store, damage: bytes) -> None:
    store.files[encryption.KEY_FILE] = damage
    with pytest.raises(EncryptionError):
        DataKeys.load(store, b"k" * 32)


def test_missing_key_file(store) -> None:
    with pytest.raises(EncryptionError, match="has not joined"):
        DataKeys.load(store)
