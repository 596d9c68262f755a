"""Validation of the cluster's ACME settings. The CLI uses it too, so that `init` fails before it acts."""

from __future__ import annotations

import re
from urllib.parse import urlsplit

DEFAULT_DIRECTORY = "https://acme-v02.api.letsencrypt.org/directory"
MAX_BUNDLE_BYTES = 64 * 1024

_EMAIL = re.compile(r"[A-Za-z0-9._+=~'-]{1,64}@[A-Za-z0-9-]{1,63}(\.[A-Za-z0-9-]{1,63}){1,8}")
_URL = re.compile(r"https://[!-~]{1,1000}")


def check_settings(email: str | None, directory: str | None, bundle: str | None) -> None:
    """Raise ValueError if a setting that is neither None nor empty is invalid."""
    for value, check in ((email, _check_email), (directory, _check_directory), (bundle, _check_bundle)):
        if value:
            check(value)


def _check_email(text: str) -> None:
    """Raise ValueError unless `text` is one email address."""
    if not _EMAIL.fullmatch(text):
        raise ValueError(f"invalid ACME email {text!r}: give one address, such as ops@example.com")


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
    import ssl

    if len(text) > MAX_BUNDLE_BYTES:
        raise ValueError(f"the ACME CA file exceeds {MAX_BUNDLE_BYTES} bytes: give only the server's root")
    if "PRIVATE KEY" in text:
        raise ValueError("the ACME CA file contains a private key: give only certificates")
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
    except (ssl.SSLError, TypeError, ValueError):
        raise ValueError(
            "invalid ACME CA file: give the PEM certificate of the root that signed the ACME server's own"
        ) from None
