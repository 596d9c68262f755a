"""DNS-01 records, through the providers of Lexicon, which is the optional extra `dns`."""

import os

lazy from lexicon.client import Client
lazy from lexicon.config import ConfigResolver, DictConfigSource
lazy from lexicon.exceptions import ProviderNotAvailableError

from swarmpy.features.routes.adapter.acme.dns_refusals import change_record, describe, silence_lexicon
from swarmpy.features.routes.port.acme import AcmeError
from swarmpy.model.specs.dns_provider import DnsProvider

_MAX_REASON_LENGTH = 500
_SEE_LIST = "use a name that `lexicon --help` lists"
_NEEDS_ARGUMENTS = "auto"
"""Lexicon's provider that guesses another from the command line's arguments."""


def check_installed(provider: DnsProvider) -> None:
    """Raise AcmeError unless this node has Lexicon and what the provider needs. Blocks."""
    _client(provider, "example.com")


def _client(provider: DnsProvider, zone: str) -> Client:
    """Return a client that has sent no request yet. Raises AcmeError."""
    name = provider.provider
    if name == _NEEDS_ARGUMENTS:
        raise AcmeError(f"unknown DNS provider {name}: {_SEE_LIST}")
    # The client guesses the zone from the public suffix list, which it would download and cache.
    os.environ.update(TLDEXTRACT_PUBLIC_SUFFIX_LIST_URLS="", TLDEXTRACT_CACHE_PATH="")
    try:
        config = ConfigResolver()  # type: ignore[no-untyped-call]  # Lexicon lacks this annotation
    except ImportError:
        raise AcmeError("DNS-01 needs the extra swarmpy[dns]: install it on every manager") from None
    silence_lexicon()
    config.with_dict({"provider_name": name, "domain": zone, name: {**provider.options, "domain": zone}})
    try:
        client = Client(config)
    except ProviderNotAvailableError, ImportError:
        raise AcmeError(
            f"DNS provider {name} is unknown, or needs dns-lexicon[{name}]: {_SEE_LIST}, and install what "
            "it needs on every manager"
        ) from None
    config.add_config_source(DictConfigSource({"domain": zone}), 0)  # replaces its guess
    return client


def set_record(provider: DnsProvider, host: str, value: str, *, present: bool) -> None:
    """Create or remove the TXT record for `host`. Blocks. Raises AcmeError."""
    name = provider.provider
    client = _client(provider, provider.zone_of(host))
    record = f"_acme-challenge.{host.removeprefix('*.')}."
    try:
        with client as operations:
            change_record(operations.provider, name, record, value, present=present)
    except Exception as error:  # providers raise anything
        reason = " ".join(provider.redact(describe(error)).split())[:_MAX_REASON_LENGTH]
        raise AcmeError(f"DNS provider {name} cannot change {record[:-1]}: {reason}") from None
