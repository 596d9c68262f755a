"""The certificate planner, the admission of its inputs, and the status that users see."""

import json
import random
from itertools import pairwise

import pytest
from msgspec.structs import replace

from swarmpy.features.routes.agent.certificates import CertificateCache
from swarmpy.features.routes.leader.certificate_feed import CertificateFeed, updates
from swarmpy.features.routes.plan import certificates, orders
from swarmpy.features.routes.plan.orders import DAY, HOUR, MINUTE
from swarmpy.model import commands as c
from swarmpy.model.acme import DEFAULT_DIRECTORY
from swarmpy.model.errors import InvalidArgument, OutOfSequence
from swarmpy.model.messages import RouteCertificates
from swarmpy.model.specs import SECOND
from swarmpy.pki import server_certs
from swarmpy.state import serialization
from swarmpy.state.changes import Put
from tests.features.routes.certificate_harness import DIRECTORY, HOST, Routed
from tests.plan.harness import START

DNS = json.dumps({"provider": "any", "zones": ["example.test"], "options": {"auth_token": "t0ken"}}).encode()


def own(host=HOST):
    bundle = server_certs.issue(*server_certs.create_ca("own", START), host, START)
    return (bundle.key + bundle.chain).encode()


@pytest.mark.parametrize(
    ("route", "email"), [(None, "a@example.test"), (f"{HOST},tls=off", "a@example.test"), (HOST, "")]
)
def test_nothing_is_planned_without_a_tls_route_or_an_email(route, email):
    cluster = Routed(route, email=email)
    assert orders.plan(cluster.now, cluster.state) == ([], None)
    sent = RouteCertificates(thumbprint="thumb" if email else "") if route else None
    assert CertificateFeed().current(cluster.state) == sent


def test_routes_of_one_host_share_an_order():
    cluster = Routed()
    cluster.route(f"{HOST}/api", "api")
    assert len(orders.plan(cluster.now, cluster.state)[0]) == 1


@pytest.mark.parametrize(
    ("lifetime", "age"), [(90 * DAY, 60 * DAY), (45 * DAY, 30 * DAY), (160 * HOUR, 80 * HOUR)]
)
def test_renewal_time(lifetime, age):
    cluster = Routed()
    cluster.issue(lifetime)
    assert cluster.status().next_attempt == cluster.next_order() == START + age


@pytest.mark.parametrize(
    ("suggested", "age"), [(20 * DAY, 20 * DAY), (-DAY, 42 * HOUR), (100 * DAY, 81 * DAY)]
)
def test_the_cas_suggestion_is_followed_within_bounds(suggested, age):
    cluster = Routed()
    cluster.issue()
    cluster.record(replace(cluster.item(), suggested_renewal=START + suggested, suggested_at=START))
    assert orders.plan(START, cluster.state) == ([], START + 12 * HOUR)
    assert cluster.next_order() == START + age


def retry_minutes(count, **how):
    cluster, times = Routed(), []
    for _ in range(count + 1):
        times.append(cluster.next_order())
        cluster.fail(**how)
    return [(b - a) / MINUTE for a, b in pairwise(times)]


def test_orders_are_retried_hourly_for_a_day_and_daily_only_after_a_month():
    assert retry_minutes(149) == [1, 4, 16, *[60] * 24, *[360] * 120, 1440, 1440]


def test_self_checks_back_off_to_five_minutes():
    assert retry_minutes(10, check=True)[-2:] == [5, 5]


def test_new_settings_end_the_backoff_but_not_the_cas_retry_after():
    cluster = Routed()
    cluster.fail()
    cluster.configure()
    assert cluster.next_order() == START
    cluster.fail(retry_after=7200)
    cluster.configure()
    assert cluster.next_order() == START + 2 * HOUR


@pytest.mark.parametrize("seed", range(5))
def test_no_history_exhausts_the_limits_for_a_name(seed):
    rng, cluster = random.Random(seed), Routed()
    failures, issues = [], []
    for _ in range(150):
        cluster.record(orders.ordering(cluster.next_order(), cluster.item()))
        outcome = rng.choice(["lost", "failed", "failed", "failed", "expired", "urgent"])
        (issues if outcome in ("expired", "urgent") else failures).append(cluster.now)
        if outcome == "failed":
            cluster.fail()
        elif outcome != "lost":
            start = cluster.now - (100 * DAY if outcome == "expired" else 0)  # the leader's clock is ahead
            item = orders.issued(cluster.now, cluster.item(), "chain", "key", (start, start + 90 * DAY))
            cluster.record(replace(item, suggested_renewal=1))
        if rng.random() < 0.5:
            cluster.configure()
        if rng.random() < 0.3:
            cluster.submit(c.RemoveService(service="web"))
            assert not orders.plan(cluster.now, cluster.state)[0]
            cluster.route(HOST)
    assert min(b - a for a, b in zip(failures, failures[4:], strict=False)) >= HOUR
    assert min(b - a for a, b in zip(issues, issues[4:], strict=False)) >= 7 * DAY


def test_the_accounts_limit_counts_all_names():
    cluster = Routed()
    other = replace(cluster.item(), host="other.test")
    cluster.put(*(Put(replace(other, id=str(n), ordered_at=(START + n - 250,))) for n in range(250)))
    cluster.record(cluster.item())
    assert cluster.status().next_attempt == START - 250 + 3 * HOUR


def test_a_corrected_clock_delays_nothing():
    cluster = Routed()
    cluster.record(
        orders.failed(
            START + 365 * DAY, cluster.state, orders.ordering(START + 365 * DAY, cluster.item()), "no"
        )
    )
    assert cluster.next_order() == START


def test_a_certificate_outlives_its_route_until_it_expires_but_leaves_the_nodes():
    cluster = Routed()
    cluster.issue()
    cluster.submit(c.RemoveService(service="web"))
    assert orders.plan(START, cluster.state) == ([], START + 90 * DAY)
    assert [step.action for step in orders.plan(START + 90 * DAY, cluster.state)[0]] == ["forget"]
    assert not CertificateFeed().current(cluster.state).pems
    cluster.route(HOST)
    assert cluster.status().state == "valid"


def test_another_directory_orders_again_and_the_old_certificate_serves_meanwhile():
    cluster = Routed()
    cluster.issue(chain="staging ")
    cluster.configure(directory="https://other.test/dir")
    assert (cluster.status().state, cluster.status().not_after) == ("pending", START + 90 * DAY)
    assert CertificateFeed().current(cluster.state).pems == {HOST: "staging key"}
    assert cluster.next_order() == START
    cluster.issue(chain="production ")
    assert CertificateFeed().current(cluster.state).pems == {HOST: "production key"}


def test_status_gives_the_cause_and_the_next_attempt():
    assert "--acme-agree" in Routed(email="").status().error
    assert "--acme-dns-secret" in Routed("*.example.test").status().error
    assert Routed(f"{HOST},tls=off").status().state == "off"
    cluster = Routed()
    assert cluster.status().state == "pending"
    cluster.fail()
    status = cluster.status()
    assert (status.state, status.error, status.next_attempt) == ("failed", "no [0m", START + MINUTE)
    cluster.issue()
    cluster.next_order()
    cluster.fail()
    assert cluster.status().state == "renewal-failed"
    cluster.now += 30 * DAY
    assert cluster.status().state == "expired"


def test_without_the_self_check_a_first_order_waits_for_the_proxies():
    assert Routed(self_check=False).next_order() == START + 10 * SECOND


def test_settings_change_one_by_one_and_survive_a_spec_without_labels():
    cluster = Routed()
    account = cluster.state.cluster.acme
    cluster.submit(c.UpdateCluster(version=cluster.state.cluster.version, spec="{}"))
    cluster.configure(self_check=False)
    assert cluster.state.cluster.acme == replace(account, self_check=False, revision=2)
    cluster.configure(email="", directory="")
    assert cluster.state.cluster.acme.directory == DEFAULT_DIRECTORY
    assert certificates.account_of(cluster.state) is None


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"email": "a@b.test,c@d.test"}, "one address"),
        ({"email": "ops@example.test\n"}, "one address"),
        ({"directory": "http://ca.test/dir"}, "https://"),
        ({"directory": "https://user:password@ca.test/dir"}, "without a user"),
        ({"directory": "https://ca.test:port/dir"}, "https://"),
        ({"ca_bundle": "text"}, "PEM certificate"),
        ({"ca_bundle": own().decode()}, "private key"),
        ({"dns_secret": "nosuch"}, "not found"),
        ({"email": "ops@Example.org", "directory": ""}, "public CAs refuse"),
        ({"directory": "https://acme.zerossl.com/v2/DV90"}, "public CAs refuse"),
        ({"agreed": False}, "declines"),
        ({"eab_kid": "kid"}, "two parts"),
        ({"eab_key": "not base64url, but long", "eab_kid": "kid"}, "base64url"),
    ],
    ids=lambda value: value if isinstance(value, str) else next(iter(value)),
)
def test_invalid_settings(settings, message):
    with pytest.raises(InvalidArgument, match=message):
        Routed(**settings)


def test_agreeing_alone_turns_certificates_on():
    cluster = Routed(email=None, agreed=True)
    assert (cluster.next_order(), CertificateFeed().current(cluster.state).thumbprint) == (START, "thumb")
    cluster.configure(email="ops@example.test")
    cluster.configure(agreed=False)
    assert certificates.account_of(cluster.state) is None


def test_a_binding_stays_with_its_ca():
    cluster = Routed(eab_kid="kid", eab_key="k" * 43)
    cluster.configure(directory=DIRECTORY, eab_kid="kid")
    assert cluster.state.cluster.acme.eab_key
    cluster.configure(directory="https://other.test/dir")
    assert (cluster.state.cluster.acme.eab_kid, cluster.state.cluster.acme.eab_key) == ("", "")


def test_a_record_needs_the_current_version():
    cluster = Routed()
    stale = cluster.item()
    cluster.issue()
    with pytest.raises(OutOfSequence):
        cluster.record(stale)


def test_snapshots_and_therefore_backups_have_the_keys_and_logs_do_not():
    cluster = Routed()
    cluster.issue()
    loaded = serialization.load(serialization.save(cluster.state))
    assert (loaded.certificates_of(HOST), loaded.cluster) == ([cluster.item()], cluster.state.cluster)
    assert "key" not in repr((cluster.item(), loaded.cluster.acme, CertificateFeed().current(loaded)))


def test_a_secret_in_use_always_suits_its_route():
    cluster = Routed(None)
    with pytest.raises(InvalidArgument, match=r"secret own of route .* not found"):
        cluster.route(f"{HOST},tls=secret:own")
    cluster.secret("own", own("*.example.test"))
    with pytest.raises(InvalidArgument, match=r"for '\*.example.test', not for a.b.example.test"):
        cluster.route("a.b.example.test,tls=secret:own")
    cluster.route(f"{HOST},tls=secret:own")
    assert [step.action for step in orders.plan(START, cluster.state)[0]] == ["import"]
    with pytest.raises(InvalidArgument, match=f"not for {HOST}"):
        cluster.submit(c.ReviseFile(kind="secret", id="own", new_id="next", data=own("other.test")))
    with pytest.raises(InvalidArgument, match=f"in use by route {HOST}"):
        cluster.submit(c.RemoveFile(kind="secret", id="own"))


def test_a_stacks_route_finds_the_stacks_secret():
    cluster = Routed(None)
    cluster.secret("shop_own", own())
    cluster.route(f"{HOST},tls=secret:own", **{"com.docker.stack.namespace": "shop"})
    assert cluster.item().issuer == "secret:shop_own"


def test_the_dns_secret_selects_zones_and_stays_valid():
    cluster = Routed("*.example.test")
    cluster.secret("dns", DNS)
    cluster.configure(dns_secret="dns")
    assert cluster.status().state == "pending"
    assert certificates.dns_provider(cluster.state, "example.test")
    assert not certificates.dns_provider(cluster.state, "myexample.test")
    with pytest.raises(InvalidArgument, match="unknown field `zone`") as caught:
        cluster.submit(
            c.ReviseFile(kind="secret", id="dns", new_id="next", data=DNS.replace(b"zones", b"zone"))
        )
    assert "t0ken" not in str(caught.value)
    with pytest.raises(InvalidArgument, match="--acme-dns-secret"):
        cluster.submit(c.RemoveFile(kind="secret", id="dns"))


def test_a_node_sees_only_complete_sets_across_sessions():
    rng, cache, sent = random.Random(0), CertificateCache(), None
    for _ in range(30):
        pems = {f"h{n}": rng.choice("ab") for n in rng.sample(range(300), rng.choice([0, 5, 250]))}
        current = RouteCertificates(pems=pems, thumbprint=rng.choice("xy"))
        *parts, last = updates(sent, current)
        assert not any(map(cache.update, parts))
        sent = rng.choice([None, current])  # None: the session ends before the last part
        if sent:
            held = cache.update(last)
            assert held.pems == {host: pem.encode() for host, pem in pems.items()}
            assert held.acme_thumbprint == current.thumbprint
