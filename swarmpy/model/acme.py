"""Validation of the cluster's ACME settings. The CLI uses it too, so that `init` fails before it acts."""

import re
from urllib.parse import urlsplit
lazy import ssl

DEFAULT_DIRECTORY = "https://acme-v02.api.letsencrypt.org/directory"
MAX_BUNDLE_BYTES = 64 * 1024

_EMAIL = re.compile(r"[A-Za-z0-9._+=~'-]{1,64}@[A-Za-z0-9-]{1,63}(\.[A-Za-z0-9-]{1,63}){1,8}")
_URL = re.compile(r"https://[!-~]{1,1000}")
_KEY_ID = re.compile(r"[!-~]{1,256}")
_HMAC_KEY = re.compile(r"[A-Za-z0-9_-]{16,1024}={0,2}")
_PUBLIC_CAS = (".letsencrypt.org", ".zerossl.com", ".pki.goog", ".ssl.com")
_RESERVED_DOMAINS = ("example.com", "example.net", "example.org")
_RESERVED_TLDS = ("example", "test", "invalid", "localhost", "local", "internal", "lan")


def check_settings(email: str | None, directory: str | None, bundle: str | None) -> None:
    """Raise ValueError if a setting that is neither None nor empty is invalid."""
    for value, check in ((email, _check_email), (directory, _check_directory), (bundle, _check_bundle)):
        if value:
            check(value)


def check_account(directory: str, email: str | None, agreed: bool | None) -> None:
    """Raise ValueError if the CA at `directory` would refuse the contact, or if `agreed` contradicts it."""
    if not email:
        return
    if agreed is False:
        raise ValueError(
            "--acme-email accepts the CA's terms, and --acme-agree=false declines them: give one"
        )
    domain = email.rpartition("@")[2].lower()
    reserved = domain in _RESERVED_DOMAINS or domain.rpartition(".")[2] in _RESERVED_TLDS
    if reserved and (urlsplit(directory).hostname or "").endswith(_PUBLIC_CAS):
        raise ValueError(
            f"invalid ACME email {email!r}: public CAs refuse addresses at {domain}; "
            "give your own, or '--acme-agree --acme-email none' for an account without one"
        )


def check_binding(key_id: str | None, key: str | None) -> None:
    """Raise ValueError unless these are an external account binding, or both are missing."""
    if bool(key_id) != bool(key):
        raise ValueError(
            "an external account binding has two parts: give --acme-eab-kid and --acme-eab-key-file"
        )
    if key_id and not _KEY_ID.fullmatch(key_id):
        raise ValueError("invalid --acme-eab-kid: give the key ID as the CA shows it, without spaces")
    if key and (not _HMAC_KEY.fullmatch(key) or len(key.rstrip("=")) % 4 == 1):
        raise ValueError("invalid --acme-eab-key-file: it must hold only the HMAC key, in base64url")


def _check_email(text: str) -> None:
    """Raise ValueError unless `text` is one email address."""
    if not _EMAIL.fullmatch(text):
        raise ValueError(f"invalid ACME email {text!r}: give one address, as NAME@DOMAIN")


def _check_directory(text: str) -> None:
    """Raise ValueError unless `text` is an HTTPS URL without credentials."""
    try:
        url = urlsplit(text)
        valid = _URL.fullmatch(text) and url.hostname and url.port != 0 and "@" not in url.netloc
    except ValueError:
        valid = False
    if not valid:
        raise ValueError(
            "invalid ACME directory: give the https:// URL that the CA documents, without a user or password"
        )


def _check_bundle(text: str) -> None:
    """Raise ValueError unless `text` is PEM certificates that TLS can use as trust roots."""
    if len(text) > MAX_BUNDLE_BYTES:
        raise ValueError(f"the ACME CA file exceeds {MAX_BUNDLE_BYTES} bytes: give only the server's root")
    if "PRIVATE KEY" in text:
        raise ValueError("the ACME CA file contains a private key: give only certificates")
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
    except ssl.SSLError, TypeError, ValueError:
        raise ValueError(
            "invalid ACME CA file: give the PEM certificate of the root that signed the ACME server's own"
        ) from None
