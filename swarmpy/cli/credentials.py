"""Registry credentials for --with-registry-auth, looked up with the Docker SDK.

The sources are, in Docker's order: $DOCKER_AUTH_CONFIG, the registry's credential helper or the default
credential store, and `auths` in config.json. The SDK is slow to import, so only that flag loads it.
"""

from __future__ import annotations

import base64
import json
import os
import warnings
from pathlib import Path
from typing import Any

from docker import auth, credentials, errors

from swarmpy.cli.parser.definitions import CommandError

AUTH_CONFIG_ENV = "DOCKER_AUTH_CONFIG"
_SECTIONS = {"auths": dict, "credHelpers": dict, "credsStore": str}
_FIELDS = ("username", "password", "identitytoken", "registrytoken")


def auth_header(image: str) -> str:
    """Return X-Registry-Auth for `image`. Raises CommandError if a source is malformed or a helper fails."""
    registry = auth.resolve_index_name(auth.split_repo_name(image)[0])
    path = Path(os.environ.get("DOCKER_CONFIG") or Path.home() / ".docker") / "config.json"
    auth_config: dict[str, str] = {}
    source = f"${AUTH_CONFIG_ENV}"
    try:
        if text := os.environ.get(AUTH_CONFIG_ENV):
            auth_config = _find_credentials(text, registry)
        source = str(path)
        if not auth_config and path.exists():
            auth_config = _find_credentials(path.read_text(encoding="utf-8-sig"), registry)
    except (OSError, ValueError, RecursionError, errors.DockerException) as error:
        raise CommandError(f"cannot read the registry credentials in {source}: {error}") from None
    if auth_config:
        auth_config["serveraddress"] = auth.INDEX_URL if registry == auth.INDEX_NAME else registry
    return base64.urlsafe_b64encode(json.dumps(auth_config).encode()).decode()


def _find_credentials(text: str, registry: str) -> dict[str, str]:
    """Return the credentials for `registry` from the Docker config JSON in `text`, or an empty dict."""
    config = _auth_sections(json.loads(text))
    # Decode only this registry's entry, so that a malformed entry for another one is ignored.
    entries = {
        key: one for key, one in config.pop("auths", {}).items() if auth.resolve_index_name(key) == registry
    }
    for key, entry in entries.items():
        if not isinstance(entry, dict) or not all(
            isinstance(entry.get(name, ""), str) for name in ("auth", *_FIELDS)
        ):
            raise ValueError(f"the entry for {key} is not an object of strings")
        decoded = auth.parse_auth({key: {"auth": entry["auth"]}})[key] if entry.get("auth") else {}
        entries[key] = entry | decoded
    sources = auth.AuthConfig(config | {"auths": entries})
    try:
        with warnings.catch_warnings(action="ignore"):  # a missing helper is reported as an error, too
            auth_config = sources.resolve_authconfig(registry) or {}
    except (errors.DockerException, credentials.StoreError, ValueError, KeyError, TypeError) as error:
        helper = f"docker-credential-{sources.get_credential_store(registry)}"
        cause = " ".join(str(error.__cause__ or error).split())
        raise ValueError(
            f"the credential helper {helper} failed ({cause}); check it with `docker login`"
        ) from None
    return {key.lower(): value for key, value in auth_config.items() if value and key.lower() in _FIELDS}


def _auth_sections(config: Any) -> dict[str, Any]:
    """Validate and return the credential sections. The SDK would treat a malformed file as empty."""
    if not isinstance(config, dict):
        raise ValueError("it is not a JSON object")
    sections = {key: config[key] for key in _SECTIONS if config.get(key) is not None}
    for key, value in sections.items():
        if not isinstance(value, _SECTIONS[key]):
            raise ValueError(f"{key} has the wrong type")
    return sections
