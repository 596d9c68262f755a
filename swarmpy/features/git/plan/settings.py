"""Validation of a repository's URL and of the options of `stack follow`."""

import re

from swarmpy.features.git.plan import preview_grants
from swarmpy.features.git.plan.remotes import parse_url
from swarmpy.model import codec
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels.routes import parse_host
from swarmpy.model.objects import FollowSettings, GitRepository
from swarmpy.model.specs import SECOND

MIN_INTERVAL = 5 * SECOND
MAX_PREVIEWS = 50
MAX_BYTES = 128 * 1024
"""Limit for a stack's settings, which each new commit writes to the Raft log."""
MAX_DOMAIN_LENGTH = 189
"""Leaves room for one more label of 63 characters."""
_HOST_KEY = re.compile(
    r"(?:ssh-ed25519|ssh-rsa|ecdsa-sha2-nistp\d{3}) (?:[A-Za-z0-9+/]{4})+[A-Za-z0-9+/=]{4}"
)


def check_repository(repository: GitRepository) -> None:
    """Raise InvalidArgument unless the credentials suit the URL."""
    scheme = parse_url(repository.url).scheme
    if repository.token and scheme != "https":
        raise InvalidArgument("--token-file is for an HTTPS URL: an SSH URL gets a deploy key")
    if not re.fullmatch(r"[!-~]{0,4096}", repository.token):
        raise InvalidArgument("invalid token: its file must have one line of ASCII, without spaces")
    if repository.host_key and (scheme != "ssh" or not _HOST_KEY.fullmatch(repository.host_key)):
        raise InvalidArgument("invalid host key: with an SSH URL, give one such as 'ssh-ed25519 AAAA...'")


def check(settings: FollowSettings) -> None:
    """Raise InvalidArgument unless the settings are valid."""
    limits = settings.limits
    if settings.interval < MIN_INTERVAL:
        raise InvalidArgument("invalid --interval: use 5s or more")
    if limits.timeout < SECOND or limits.nano_cpus < 10**7 or min(limits.memory, limits.size) < 16 << 20:
        raise InvalidArgument("invalid limit for builds: use at least 1s, 0.01 CPUs and 16 MiB")
    for path in settings.files:
        if path in ("", "-") or path.startswith("/") or ".." in path.split("/") or not path.isprintable():
            raise InvalidArgument(f"invalid Compose file {path[:100]!r}: give its path in the repository")
    if len(codec.encode(settings)) > MAX_BYTES:
        raise InvalidArgument(f"the variables exceed {MAX_BYTES >> 10} KiB: use secrets for large values")
    if not 1 <= settings.preview_limit <= MAX_PREVIEWS:
        raise InvalidArgument(f"invalid --preview-limit: use 1 to {MAX_PREVIEWS}")
    preview_grants.parse_common(settings.preview_grants)
    if settings.previews:
        _check_domain(settings.preview_domain)


def _check_domain(domain: str) -> None:
    advice = "--previews needs a --preview-domain in lower case, such as preview.example.com"
    try:
        is_valid = parse_host(domain) == domain and "*" not in domain and len(domain) <= MAX_DOMAIN_LENGTH
    except ValueError:
        is_valid = False
    if not is_valid:
        raise InvalidArgument(advice)
