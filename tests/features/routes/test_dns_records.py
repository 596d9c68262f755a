"""A DNS provider's refusal is an error: Lexicon's real providers against BIND, and against scripted APIs."""

import json
import logging
import subprocess
import sys
from functools import partial

import dns.message
import dns.query
import pytest
import requests
from lexicon._private.discovery import load_provider_module

from swarmpy.features.routes.adapter.acme.dns_records import set_record
from swarmpy.features.routes.port.acme import AcmeError
from swarmpy.model.specs.dns_provider import DnsProvider
from tests.dns_servers import SECRET, ZONE, bind
from tests.restic_servers import free_ports

RECORD = f"_acme-challenge.{ZONE}"


def query(name, kind):
    reply = dns.query.tcp(dns.message.make_query(name, kind), "127.0.0.1")
    return [str(item) for answer in reply.answer for item in answer]


@pytest.fixture
def _bind(monkeypatch):
    """Lexicon has no option for a port."""
    (port,) = free_ports("127.0.0.1", 1)
    monkeypatch.setattr(dns.query, "tcp", partial(dns.query.tcp, port=port))
    with bind("127.0.0.1", port):
        yield


def ddns(key, zone=ZONE):
    options = {"auth_token": f"hmac-sha256:{key}:{SECRET}", "ddns_server": "127.0.0.1"}
    return DnsProvider(provider="ddns", zones=(zone,), options=options)


@pytest.mark.bind
@pytest.mark.root
@pytest.mark.usefixtures("_bind")
def test_an_update_succeeds_only_if_bind_makes_it():
    for present, before, after in ((True, [], ['"value"']), (False, ['"value"'], [])):
        for provider, reason in (
            (ddns("reader"), "REFUSED"),
            (ddns("writer", "test"), "NOTAUTH"),
            (ddns("unknown"), "know the key"),
        ):
            with pytest.raises(AcmeError, match=reason) as error:
                set_record(provider, ZONE, "value", present=present)
            assert SECRET not in str(error.value)
        assert query(RECORD, "TXT") == before
        for _ in range(2):
            set_record(ddns("writer"), f"*.{ZONE}", "value", present=present)
            assert query(RECORD, "TXT") == after


@pytest.fixture
def scripted(monkeypatch):
    """Return a provider whose API has one reply. After the first request, it lists the values `stored`."""

    def script(name, status, body, stored=()):
        listed = []

        def send(_adapter, request, **_):
            listed[:] = [{"content": f'"{value}"'} for value in stored]
            reply = requests.Response()
            reply.status_code, reply.url, reply._content = status, request.url, json.dumps(body).encode()
            return reply

        kind = load_provider_module(name).Provider
        monkeypatch.setattr(requests.adapters.HTTPAdapter, "send", send)
        monkeypatch.setattr(kind, "authenticate", lambda _: None)
        monkeypatch.setattr(kind, "list_records", lambda *_, **__: listed)
        options = {
            "auth_username": "somebody",
            "auth_token": SECRET,
            "auth_key": SECRET,
            "auth_secret": SECRET,
        }
        return DnsProvider(provider=name, zones=(ZONE,), options=options)

    return script


REASON = f"{SECRET} may only read"
UNRAISED = [
    ("easydns", 403, {"error": REASON}),
    ("dnsmadeeasy", 400, {"error": [REASON]}),
    ("dnspark", 400, {"message": REASON}),
    ("porkbun", 200, {"status": "ERROR", "message": REASON}),
    ("yandex", 200, {"success": "error", "error": REASON}),
    ("gratisdns", 200, REASON),
]


@pytest.mark.parametrize(("name", "status", "body"), UNRAISED, ids=[case[0] for case in UNRAISED])
def test_a_refusal_is_reported_unless_the_record_is_there(name, status, body, scripted):
    reason = "refused" if name == "gratisdns" else "refused: .*<auth_.*> may only read"
    with pytest.raises(AcmeError, match=reason) as error:
        set_record(scripted(name, status, body, ["another"]), ZONE, "value", present=True)
    assert SECRET not in str(error.value)
    set_record(scripted(name, status, body, ["another", "value"]), ZONE, "value", present=True)


def test_an_accepted_change_need_not_be_listed_yet(scripted):
    assert set_record(scripted("easydns", 201, {}), ZONE, "value", present=True) is None


def test_a_refusal_that_is_only_logged_is_reported(scripted, monkeypatch):
    def delete_like_route53(api, *_):
        api._get("/")
        logging.getLogger(api.__module__).error(REASON)
        return True

    monkeypatch.setattr(load_provider_module("easydns").Provider, "delete_record", delete_like_route53)
    with pytest.raises(AcmeError, match="may only read"):
        set_record(scripted("easydns", 200, {}, ["value"]), ZONE, "value", present=False)


WITHOUT_LEXICON = """
import sys
sys.modules["lexicon"] = None
from swarmpy.features.routes.adapter.acme.dns_records import check_installed
from swarmpy.model.specs.dns_provider import DnsProvider
check_installed(DnsProvider(provider="powerdns", zones=("example.com",)))
"""


def test_a_node_without_lexicon_names_the_extra():
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT_LEXICON], capture_output=True, text=True, check=False
    )
    assert "AcmeError: DNS-01 needs the extra swarmpy[dns]" in done.stderr


def test_the_zone_is_not_guessed_and_nothing_is_downloaded_or_cached(monkeypatch, tmp_path):
    asked = []

    def send(_adapter, request, **_):
        asked.append(request.url)
        raise requests.ConnectionError

    monkeypatch.setattr(requests.adapters.HTTPAdapter, "send", send)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    options = {"auth_token": SECRET, "pdns_server": "http://127.0.0.1:1"}
    provider = DnsProvider(provider="powerdns", zones=("a.b.example.com",), options=options)
    with pytest.raises(AcmeError):
        set_record(provider, "www.a.b.example.com", "value", present=True)
    assert [url.rpartition("/")[2] for url in asked] == ["a.b.example.com."]
    assert list(tmp_path.iterdir()) == []
