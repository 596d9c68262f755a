"""The words by which a variable's name suggests a credential.

A wrong guess costs more where it refuses a file than where it masks a value, so there are three readings.
"""

import re

_PASSWORDS = "PASSWORD|PASSWD|SECRET"
_ENDINGS = f"{_PASSWORDS}|PASS|PASSPHRASE|PASSCODE|PWD|TOKEN|KEY|SALT|CREDENTIAL"
_WHOLE = "PIN|PW|OTP"
_WORDS = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+")


def suggests_credential(name: str) -> bool:
    """Return whether a name has such a word anywhere, as KEYCLOAK_URL does. Its value is then masked."""
    return bool(re.search(f"{_ENDINGS}|(^|_)({_WHOLE}|CODE)($|_)", name, re.IGNORECASE))


def names_credential(name: str) -> bool:
    """Return whether a word of a name ends in one, as in APIKEY or dbPass. A preview needs its own value."""
    return _has_word(name, f"(?!BYPASS).*({_ENDINGS})S?|{_WHOLE}")


def names_password(name: str) -> bool:
    """Return whether a name is a password's, which must be set. A key is often optional."""
    return _has_word(name, f".*({_PASSWORDS})")


def _has_word(name: str, pattern: str) -> bool:
    return any(re.fullmatch(pattern, word.upper()) for word in _WORDS.findall(name))
