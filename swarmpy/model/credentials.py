"""The words by which a variable's name suggests a credential.

There are three tests of different strictness, because a wrong guess costs more where it refuses a file than
where it only masks a value.
"""

import re

_PASSWORDS = "PASSWORD|PASSWD|SECRET"
_ENDINGS = f"{_PASSWORDS}|PASS|PASSPHRASE|PASSCODE|PWD|TOKEN|KEY|SALT|CREDENTIAL"
_WHOLE = "PIN|PW|OTP"
_WORDS = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+")


def suggests_credential(name: str) -> bool:
    """Return whether a name contains a credential word anywhere, as KEYCLOAK_URL contains KEY. The variable's
    value is then masked.
    """
    return bool(re.search(f"{_ENDINGS}|(^|_)({_WHOLE}|CODE)($|_)", name, re.IGNORECASE))


def names_credential(name: str) -> bool:
    """Return whether a word of the name ends in a credential word, as in APIKEY or dbPass. A preview needs
    its own value for such a variable.
    """
    return _has_word(name, f"(?!BYPASS).*({_ENDINGS})S?|{_WHOLE}")


def names_password(name: str) -> bool:
    """Return whether a name is that of a password, which must be set. Keys do not count, because they are
    often optional.
    """
    return _has_word(name, f".*({_PASSWORDS})")


def _has_word(name: str, pattern: str) -> bool:
    return any(re.fullmatch(pattern, word.upper()) for word in _WORDS.findall(name))
