"""Registry credentials for --with-registry-auth and for builds, looked up with the Docker SDK.

The sources are, in Docker's order: $DOCKER_AUTH_CONFIG, the registry's credential helper or the default
credential store, and `auths` in config.json. The SDK is slow to import, so only those load it.
"""

import base64
import json
import os
import warnings
from contextlib import suppress
from pathlib import Path
from typing import Any

from docker import auth, credentials, errors
from docker.utils.proxy import ProxyConfig

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.model.text import decode_text

AUTH_CONFIG_ENV = "DOCKER_AUTH_CONFIG"
_SECTIONS = {"auths": dict, "credHelpers": dict, "credsStore": str}
_FIELDS = ("username", "password", "identitytoken", "registrytoken")


def auth_header(image: str) -> str:
    """Return X-Registry-Auth for `image`. Raises CommandError if a source is malformed or a helper fails."""
    login = _login(auth.resolve_index_name(auth.split_repo_name(image)[0]))
    return base64.urlsafe_b64encode(json.dumps(login).encode()).decode()


def all_logins() -> tuple[dict[str, dict[str, str]], list[str]]:
    """Return the credentials of all registries by address, and the errors of those that cannot be read.

    As in Docker, such an error does not stop a build, which may need no registry at all.
    """
    registries: set[str] = set()
    problems: list[str] = []
    path = _config_path()
    for source in (f"${AUTH_CONFIG_ENV}", path):
        try:
            text = _read_config() if source is path else os.environ.get(AUTH_CONFIG_ENV)
            config = _auth_sections(json.loads(text or "{}"))
            registries.update(config.get("auths", ()), config.get("credHelpers", ()))
            registries.update(_stored_registries(config["credsStore"]) if config.get("credsStore") else ())
        except (OSError, ValueError, RecursionError) as error:
            problems.append(f"cannot read the registry credentials in {source}: {error}")
    logins = {}
    for registry in sorted(set(map(auth.resolve_index_name, registries))):
        try:
            if login := _login(registry):
                logins[login["serveraddress"]] = login
        except CommandError as error:
            problems.append(error.message)
    return logins, list(dict.fromkeys(problems))


def proxy_variables() -> dict[str, str]:
    """Return the build arguments for the default proxies in config.json, which Docker adds to every build."""
    with suppress(OSError, ValueError, RecursionError, LookupError, TypeError, AttributeError):
        proxies = json.loads(_read_config())["proxies"]["default"]
        return dict(ProxyConfig.from_dict(proxies).get_environment())
    return {}


def _config_path() -> Path:
    return Path(os.environ.get("DOCKER_CONFIG") or Path.home() / ".docker") / "config.json"


def _read_config() -> str:
    path = _config_path()
    return decode_text(path.read_bytes(), path.name) if path.exists() else "{}"


def _stored_registries(store: str) -> list[str]:
    try:
        with warnings.catch_warnings(action="ignore"):
            return list(credentials.Store(store).list())
    except (credentials.StoreError, ValueError, TypeError) as error:
        raise _helper_failure(store, error) from None


def _helper_failure(store: str, error: BaseException) -> ValueError:
    cause = " ".join(str(error).split())
    return ValueError(
        f"the credential helper docker-credential-{store} failed ({cause}); check it with `docker login`"
    )


def _login(registry: str) -> dict[str, str]:
    path = _config_path()
    auth_config: dict[str, str] = {}
    source = f"${AUTH_CONFIG_ENV}"
    try:
        if text := os.environ.get(AUTH_CONFIG_ENV):
            auth_config = _find_credentials(text, registry)
        source = str(path)
        if not auth_config and path.exists():
            auth_config = _find_credentials(_read_config(), registry)
    except (OSError, ValueError, RecursionError, errors.DockerException) as error:
        raise CommandError(f"cannot read the registry credentials in {source}: {error}") from None
    if auth_config:
        auth_config["serveraddress"] = auth.INDEX_URL if registry == auth.INDEX_NAME else registry
    return auth_config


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
        raise _helper_failure(sources.get_credential_store(registry), error.__cause__ or error) from None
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
