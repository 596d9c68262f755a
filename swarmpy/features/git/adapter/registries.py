"""`EngineRegistries`: asks registries for digests, with the mirrors and exceptions of the local Engine."""

import base64
import json
import re
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

import aiohttp

from swarmpy.adapters import ca_store
from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.docker.engine import names_rate_limit
from swarmpy.features.git.port import PRIVATE_IMAGE, TagLookup
from swarmpy.model.images import DIGEST, canonical_name, registry_of
from swarmpy.ports import EngineError, RateLimitError

TIMEOUT = 20.0
_HUB = "https://registry-1.docker.io"
_MANIFESTS = (
    "application/vnd.oci.image.index.v1+json, application/vnd.docker.distribution.manifest.list.v2+json, "
    "application/vnd.oci.image.manifest.v1+json, application/vnd.docker.distribution.manifest.v2+json"
)
_RENEW = "log in again, and store that with 'swarmpy stack follow --registry-auth'"
_FAILURES = (aiohttp.ClientError, TimeoutError, ValueError, LookupError, TypeError, AttributeError)


class EngineRegistries:
    """Implements `Registries`."""

    def __init__(self, client: DockerClient) -> None:
        self._client = client

    async def describe(self, reference: str, auth: str) -> tuple[str, list[dict[str, str]]] | None:
        """Have the Engine fetch the manifest, as `stack deploy` does."""
        with suppress(*_FAILURES):
            try:
                return await self._ask_engine(reference, auth)
            except EngineError as error:
                if names_rate_limit(error):
                    raise RateLimitError(str(error)) from None
        return None

    async def look_up(self, name: str, auth: str) -> TagLookup:
        """Ask with HEAD, which Docker Hub does not count as a pull.

        If another registry seems down, the Engine is asked too. It may have a CA or a client certificate in
        certs.d, a proxy, or a setting by which the registry is insecure.
        """
        answer = await self._ask_directly(name, auth)
        if not answer.is_down or not registry_of(name):
            return answer
        try:
            digest, _ = await self._ask_engine(name, auth)
        except EngineError as error:
            return _refusal(404, has_login=bool(auth)) if error.missing else answer
        except _FAILURES:
            return answer
        return TagLookup(digest)

    async def _ask_engine(self, reference: str, auth: str) -> tuple[str, list[dict[str, str]]]:
        headers = {"X-Registry-Auth": auth} if auth else None
        path = f"/distribution/{reference}/json"
        async with self._client.stream("GET", path, headers=headers, read_timeout=TIMEOUT) as response:
            found = json.loads(await response.read())
        return found["Descriptor"]["digest"], found.get("Platforms") or []

    async def _ask_directly(self, name: str, auth: str) -> TagLookup:
        try:
            config = (await self._client.request("GET", "/info")).get("RegistryConfig") or {}
        except EngineError as error:
            return TagLookup(error=str(error), is_down=True)
        host = registry_of(name)
        repository, _, tag = canonical_name(name).removeprefix(f"{host}/").rpartition(":")
        repository = repository if host or "/" in repository else f"library/{repository}"
        failures = []
        connector = aiohttp.TCPConnector(ssl=await ca_store.client_context())
        async with aiohttp.ClientSession(
            connector=connector, timeout=aiohttp.ClientTimeout(total=TIMEOUT), trust_env=True
        ) as session:
            for origin in _origins(config, host):
                own = auth if host or origin == _HUB else ""
                answer = await _ask(session, f"{origin}/v2/{repository}/manifests/{tag}", own)
                if answer.digest:
                    return answer
                failures.append(answer)
        refusals = [answer for answer in failures if not answer.is_down]
        return (refusals or failures)[-1]


def _origins(config: dict[str, Any], host: str) -> list[str]:
    if not host:
        return [*(mirror.rstrip("/") for mirror in config.get("Mirrors") or ()), _HUB]
    is_insecure = (config.get("IndexConfigs") or {}).get(host, {}).get("Secure") is False
    is_local = host.partition(":")[0] in ("localhost", "127.0.0.1")
    return [f"https://{host}", *([f"http://{host}"] if is_insecure or is_local else [])]


def _basic(auth: str) -> dict[str, str]:
    login = json.loads(base64.urlsafe_b64decode(auth + "==")) if auth else {}
    pair = f"{login.get('username', '')}:{login.get('password', '')}".encode()
    return {"Authorization": f"Basic {base64.b64encode(pair).decode()}"} if login.get("password") else {}


async def _ask(session: aiohttp.ClientSession, url: str, auth: str) -> TagLookup:
    """Ask a registry for a tag's digest.

    Errors quote nothing that the server sent, because a commit chooses the server and reads them.
    """
    try:
        return TagLookup(await _head(session, url, auth))
    except aiohttp.ClientResponseError as error:
        return _refusal(error.status, has_login=bool(auth))
    except aiohttp.ClientSSLError:
        return TagLookup(error="the TLS handshake failed", is_down=True)
    except aiohttp.ClientConnectionError, TimeoutError:
        return TagLookup(error=f"no answer from {urlsplit(url).netloc}", is_down=True)
    except _FAILURES:
        return TagLookup(error="the answer has no digest")


def _refusal(status: int, *, has_login: bool) -> TagLookup:
    if status in (401, 403) and has_login:
        return TagLookup(error=f"the stored login is refused and may have expired: {_RENEW}")
    if status in (401, 403):
        return TagLookup(error=f"access is denied; {PRIVATE_IMAGE}")
    if status == 404:
        return TagLookup(error="no such repository or tag")
    return TagLookup(error=f"HTTP status {status}", is_down=status == 429 or status >= 500)


async def _head(session: aiohttp.ClientSession, url: str, auth: str) -> str:
    """Return a manifest's digest. A server that the registry redirects to never gets the login."""
    headers = {"Accept": _MANIFESTS}
    response = await _follow_redirects(session, url, headers)
    if response.status == 401:
        if response.history and response.history[0].url.origin() != response.url.origin():
            auth = ""
        url = str(response.url)
        challenge = response.headers.get("WWW-Authenticate", "")
        is_bearer = challenge.lower().startswith("bearer ")
        headers |= await _bearer(session, url, challenge, auth) if is_bearer else _basic(auth)
        response = await _follow_redirects(session, url, headers)
    response.raise_for_status()
    for hop in (*response.history, response):  # plain storage behind a registry names no digest
        digest = hop.headers.get("Docker-Content-Digest", "")
        if DIGEST.fullmatch(digest):
            return digest
    raise ValueError("no digest")


async def _follow_redirects(
    session: aiohttp.ClientSession, url: str, headers: dict[str, str]
) -> aiohttp.ClientResponse:
    """Send a HEAD request. aiohttp drops its Authorization header at a redirect to another origin."""
    async with session.head(url, headers=headers, allow_redirects=True) as response:
        schemes = {hop.url.scheme for hop in (*response.history, response)}
    if url.startswith("https:") and schemes != {"https"}:
        raise ValueError("redirected from HTTPS to HTTP")
    return response


async def _bearer(session: aiohttp.ClientSession, url: str, challenge: str, auth: str) -> dict[str, str]:
    fields = dict(re.findall(r'(realm|service|scope)="([^"]*)"', challenge))
    realm = fields.pop("realm")
    if url.startswith("https:") and not realm.startswith("https:"):
        return {}
    async with session.get(realm, params=fields, headers=_basic(auth), allow_redirects=False) as response:
        response.raise_for_status()
        body = b""
        while len(body) < 1 << 16 and (data := await response.content.readany()):
            body += data
    found = json.loads(body)
    return {"Authorization": f"Bearer {found.get('token') or found['access_token']}"}
