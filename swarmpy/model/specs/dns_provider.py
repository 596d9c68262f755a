"""The JSON in the secret that `--acme-dns-secret` names."""

from typing import Annotated
from urllib.parse import quote, quote_plus

import msgspec

from swarmpy.model import decoding
from swarmpy.model.text import TextError, decode_text

_Zone = Annotated[str, msgspec.Meta(pattern=r"\A[a-z0-9-]+(\.[a-z0-9-]+)*\Z", max_length=253)]
EXAMPLE = '{"provider": "cloudflare", "zones": ["example.com"], "options": {"auth_token": "..."}}'


class DnsProvider(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A provider of the Lexicon library, and the zones whose names are validated with DNS-01."""

    provider: Annotated[str, msgspec.Meta(pattern=r"\A[a-z][a-z0-9]*\Z", max_length=40)]
    zones: Annotated[tuple[_Zone, ...], msgspec.Meta(min_length=1)]
    options: dict[str, str] = {}
    propagation_seconds: Annotated[int, msgspec.Meta(ge=0, le=1800)] = 60

    def __repr__(self) -> str:
        return f"DnsProvider(provider={self.provider!r})"

    def zone_of(self, host: str) -> str:
        """Return the most specific zone that contains `host`, or ""."""
        return max((zone for zone in self.zones if f".{host}".endswith(f".{zone}")), key=len, default="")

    def redact(self, text: str) -> str:
        """Replace each option's value with its name. Some providers put credentials in URLs."""
        for key, value in sorted(self.options.items(), key=lambda item: -len(item[1])):
            if value:
                for form in (value, quote(value), quote_plus(value)):
                    text = text.replace(form, f"<{key}>")
        return text


def read_dns_provider(data: bytes) -> DnsProvider:
    """Decode a secret. Raises ValueError, whose message quotes none of its values."""
    try:
        return decoding.from_json(decode_text(data, "secret"), DnsProvider)
    except (msgspec.DecodeError, TextError, RecursionError) as error:
        reason = "JSON is malformed" if isinstance(error, RecursionError) else str(error)
        raise ValueError(f"{reason}; expected JSON such as {EXAMPLE}") from None
