"""What a protected route tells caches, the cookie of a clone, and the ACME tokens that pass protections."""

import re
from dataclasses import replace
from urllib.parse import urlencode

import pytest

from swarmpy.model.routes import Certificates
from tests.contracts.proxy_site import config
from tests.contracts.route_sites import PASSWORD, A, root, site

__all__ = ["site"]
pytestmark = root

CHALLENGE = "/.well-known/acme-challenge"
LOGIN = ("-u", "ann:secret")


def header(reply, name):
    return re.findall(rf"(?im)^{name}: *(.*?)\r?$", reply.head)


async def test_no_shared_cache_may_keep_a_response_that_only_chosen_clients_get(site):
    others = f"b.test,tls=off,basic-auth={PASSWORD}; c.test,tls=off,deny=192.0.2.1"
    await site.apply({f"{A},allow=127.0.0.1; {others}": "t1"})
    for_cdns = ["Surrogate-Control", "CDN-Cache-Control", "Cloudflare-CDN-Cache-Control"]
    for sent, expected in [
        ([], ["private"]),
        (["max-age=60"], ["max-age=60, private"]),
        (["Public, max-age=60, S-MaxAge=600"], ["private, max-age=60"]),
        (['private="set-cookie, etag", max-age=5'], ["private, max-age=5"]),
        (["no-store", "public"], ["no-store", "private"]),
    ]:
        headers = [*(f"Cache-Control:{one}" for one in sent), *(f"{one}:max-age=9" for one in for_cdns)]
        path = "/export.csv?" + urlencode({"header": headers}, doseq=True)
        for host in ("a.test", "b.test"):
            reply = await site.curl(f"http://{host}{path}", *LOGIN)
            assert (reply.status, header(reply, "cache-control")) == (200, expected)
            assert not any(header(reply, name) for name in for_cdns)
        reply = await site.get("c.test", path)
        assert (header(reply, "cache-control"), header(reply, for_cdns[0])) == (sent, ["max-age=9"])


async def test_a_clones_cookie_replaces_its_password_on_that_host_until_the_password_changes(site):
    async def apply(password, key):
        hosts = ("a.test", "a.test/api", "b.test")
        plain = config({";".join(f"{one},tls=off,basic-auth={password}" for one in hosts): "t1"})
        backends = tuple(replace(one, cookie_key=key) for one in plain.backends)
        await site.proxy.apply(site.namespace, replace(plain, backends=backends))

    await apply(PASSWORD, "key")
    wrong = await site.curl("http://a.test/", "-u", "ann:wrong", "-b", "swarmpy-clone=")
    assert (wrong.status, header(wrong, "set-cookie")) == (401, [])
    [cookie] = header(await site.curl("http://a.test/", *LOGIN), "set-cookie")
    assert ("HttpOnly" in cookie, "domain" in cookie.lower()) == (True, False)
    bearer = ("-b", cookie.partition(";")[0], "-H", "Authorization: Bearer token")
    reply = await site.curl("http://a.test/api/orders", *bearer)
    assert (reply.seen["authorization"], header(reply, "set-cookie")) == ("Bearer token", [])
    assert (await site.curl("http://b.test/", *bearer)).status == 401
    for password, key in [(PASSWORD.replace("TVL", "XVL"), "key"), (PASSWORD, "other"), (PASSWORD, "")]:
        await apply(password, key)
        assert (await site.curl("http://a.test/", *bearer)).status == 401
    assert header(await site.curl("http://a.test/", *LOGIN), "set-cookie") == []


async def announce(site, label, *tokens, **settings):
    node = {"acme_tokens": frozenset(tokens)}
    await site.apply({label: "t1"}, Certificates(acme_thumbprint="thumb"), node=node, **settings)


async def test_the_proxy_answers_the_clusters_tokens_and_the_service_any_other(site):
    await announce(site, "a.test")
    workers = await site.workers()
    assert (await site.get("a.test", f"{CHALLENGE}/-ours")).task == "t1"
    await announce(site, "a.test", "-ours")
    for token in ("-ours", "swarmpy-check"):
        assert (await site.get("a.test", f"{CHALLENGE}/{token}")).body == f"{token}.thumb"
    assert (await site.get("a.test", f"{CHALLENGE}/mail")).body == "mail.its-own_key\n"
    assert await site.workers() == workers


@pytest.mark.parametrize("version", ["--http1.1", "--http2-prior-knowledge"])
async def test_a_foreign_token_skips_the_protections_and_gets_nothing_else_through(site, version):
    await announce(site, f"a.test,allow=192.0.2.1,basic-auth={PASSWORD},rate-limit=2/h")
    sent = ("Cookie: a=b", "Authorization: Bearer x", "Remote_User: root", "X-Original-URL: /admin")
    url = f"http://a.test{CHALLENGE}/mail"
    reply = await site.curl(f"{url}?page=admin", version, *(f"-H{one}" for one in sent))
    assert (reply.status, reply.body) == (200, "mail.its-own_key")
    [(path, names)] = site.challenges
    assert path == f"{CHALLENGE}/mail"
    assert not names & {one.partition(":")[0].lower() for one in sent}
    page = await site.get("a.test", f"{CHALLENGE}/unknown")
    assert (page.status, page.body) == (404, ""), "the application answers any path with its page"
    for options in (["-XPOST"], ["-XGET", "-dx"], ["-I"]):
        assert (await site.curl(url, *options)).status == 403
    for path in (f"{CHALLENGE}/mail/", f"/x{CHALLENGE}/mail", f"{CHALLENGE}/%6dail"):
        assert (await site.get("a.test", path)).status == 403
    assert (await site.curl(url)).status == 429


async def test_only_the_root_route_of_the_exact_host_gets_a_foreign_token(site):
    closed = "tls=off,allow=192.0.2.1"
    routes = f"*,{closed}; *.a.test,{closed}; b.test/.well-known,{closed}; c.test/x; d.test,redirect=c.test"
    await announce(site, routes, dashboard="ops.test")
    for host in ("other.test", "x.a.test", "b.test"):
        assert (await site.get(host, f"{CHALLENGE}/mail")).status == 403
    for host in ("c.test", "d.test", "ops.test"):
        assert (await site.get(host, f"{CHALLENGE}/mail")).body == "mail.thumb"
    assert site.challenges == []


async def test_a_token_that_was_not_announced_is_the_clusters_if_the_service_lacks_it(site):
    """A node whose daemon is down gets no announcement."""
    await announce(site, "a.test; b.test,allow=192.0.2.1; c.test,tls=internal")
    token = "x" * 43
    for host in ("a.test", "b.test"):
        assert (await site.get(host, f"{CHALLENGE}/{token}")).body == f"{token}.thumb"
        assert (await site.get(host, f"{CHALLENGE}/mail{token}")).body.strip() == "mail.its-own_key"
    assert (await site.get("c.test", f"{CHALLENGE}/{token}")).task == "t1"
    for host, status in (("a.test", 302), ("b.test", 200)):
        assert (await site.get(host, f"{CHALLENGE}/moved{token}")).status == status


async def test_a_backslash_leads_past_no_protected_path(site):
    """To a parser that follows the URL standard, as that of Node.js does, it is a slash."""
    closed = "tls=off,allow=192.0.2.1"
    await site.apply({f"{A}; a.test/admin,{closed}; b.test,{closed}; b.test/open,tls=off": "t1"})
    expected = {"a.test/admin\\x": 403, "a.test/x\\..\\admin": 400, "b.test/open/x\\..\\..\\y": 400}
    assert {url: (await site.curl(f"http://{url}")).status for url in expected} == expected
    for path in ("/a\\b", "/admin%5Cb"):
        assert (await site.get("a.test", path)).seen["path"] == path


async def test_no_route_opens_a_tunnel_for_further_requests(site):
    await site.apply({A: "t1"})
    reply = await site.curl("http://a.test/", "--http2")
    assert (reply.task, reply.seen.get("upgrade")) == ("t1", None)
