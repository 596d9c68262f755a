"""DNS-01 records, through the providers of Lexicon, which is the optional extra `dns`."""

from swarmpy.features.routes.adapter.acme.dns_refusals import change_record, describe, silence_lexicon
from swarmpy.features.routes.port.acme import AcmeError
from swarmpy.model.specs.dns_provider import DnsProvider

_MAX_REASON_LENGTH = 500
_NEEDS_ARGUMENTS = "auto"
"""Lexicon's provider that guesses another from the command line's arguments."""


def check_installed(name: str) -> None:
    """Raise AcmeError unless this node has Lexicon and what the provider needs. Blocks."""
    try:
        from lexicon._private.discovery import find_providers
    except ImportError:
        raise AcmeError("DNS-01 needs the extra swarmpy[dns]: install it on every manager") from None
    available = None if name == _NEEDS_ARGUMENTS else find_providers().get(name)
    if available is None:
        raise AcmeError(f"unknown DNS provider {name}: use a name that `lexicon --help` lists")
    if not available:
        raise AcmeError(f"DNS provider {name} needs dns-lexicon[{name}]: install it on every manager")


def set_record(provider: DnsProvider, host: str, value: str, *, present: bool) -> None:
    """Create or remove the TXT record for `host`. Blocks. Raises AcmeError."""
    name = provider.provider
    check_installed(name)
    # Lexicon's public client would download the public suffix list to guess the zone, which we know.
    from lexicon._private.discovery import load_provider_module
    from lexicon.config import ConfigResolver

    silence_lexicon()
    zone = provider.zone_of(host)
    settings = {"provider_name": name, "domain": zone, name: {**provider.options, "domain": zone}}
    record = f"_acme-challenge.{host.removeprefix('*.')}."
    config = ConfigResolver().with_dict(settings)  # type: ignore[no-untyped-call]  # Lexicon lacks this annotation
    try:
        api = load_provider_module(name).Provider(config)
        api.authenticate()
        try:
            change_record(api, name, record, value, present=present)
        finally:
            api.cleanup()
    except Exception as error:  # providers raise anything
        reason = " ".join(provider.redact(describe(error)).split())[:_MAX_REASON_LENGTH]
        raise AcmeError(f"DNS provider {name} cannot change {record[:-1]}: {reason}") from None
