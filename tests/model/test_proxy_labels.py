"""What the labels of Traefik, caddy-docker-proxy and nginx-proxy become."""

import json

import pytest

from swarmpy.model.labels import NAMESPACE_LABEL, routes
from swarmpy.model.proxy_labels import protection, services, traefik_rules
from swarmpy.model.specs import service_view

HASH = "$6$salt$" + "a" * 86
AUTH = f"basic-auth=ann:{HASH}"
HOST = "Host(`a.test`)"
TO_HTTPS = "m.s.redirectscheme.scheme=https; r.a.entrypoints=web; r.a.middlewares=s"
ADMIN = f"r.b.rule={HOST} && PathPrefix(`/admin`)"
STAFF = f"m.x.basicauth.users=ann:{HASH}"
UP = "{{upstreams 80}}"


def spec(name, labels):
    container = {"Labels": labels, "Env": [f"{key}={text}" for key, text in labels.items() if key.isupper()]}
    return service_view(
        json.dumps(
            {"Name": name, "Labels": {NAMESPACE_LABEL: "shop"}, "TaskTemplate": {"ContainerSpec": container}}
        )
    )


def sites_of(labels, other=None):
    return services.read([spec("web", labels), spec("other", other or {})]).get("web", [])


def shown(sites):
    """Return each site as its route, followed by !NAME for each gap."""
    texts = ([routes.format_routes([site.route]), *(gap.name for gap in site.gaps)] for site in sites)
    return sorted(map(" !".join, texts))


def traefik(text):
    kinds = {"r": "routers", "m": "middlewares", "s": "services"}
    pairs = (entry.strip().partition("=") for entry in text.split(";"))
    return {f"traefik.http.{kinds[key[0]]}{key[1:]}": value for key, _, value in pairs}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"r.a.rule={HOST}; s.x.loadBalancer.server.port=81", ["a.test,port=81"]),
        ("r.a.rule=host(`a.test`, `B.test`)", ["a.test", "b.test"]),
        (f'r.a.rule=({HOST} || Host("b.test")) && PathPrefix(`/x/`)', ["a.test/x", "b.test/x"]),
        (f"r.a.rule={HOST} || Host(`b.test`) && PathPrefix(`/x`)", ["a.test", "b.test/x"]),
        (f"r.a.rule={HOST}; r.a.entrypoints=web", ["a.test,tls=off"]),
        (f"r.a.rule={HOST}; r.a.entrypoints=web; r.a.middlewares=x@file; r.b.rule={HOST}", ["a.test"]),
        (f"r.a.rule={HOST}; {TO_HTTPS}", []),
        (f"r.a.rule={HOST}; {TO_HTTPS},x@file", ["a.test !x@file"]),
        (f"r.a.rule={HOST}; {TO_HTTPS},x@file; r.b.rule={HOST}", ["a.test"]),
        (f"r.a.rule={HOST} && ClientIP(`10.0.0.0/8`)", ["a.test !ClientIP"]),
        (f"r.a.rule={HOST} && !PathPrefix(`/x`)", ["a.test !!PathPrefix"]),
        (f"r.a.rule={HOST} && Path(`/hook`)", ["a.test/hook !Path"]),
        (f"r.a.rule={HOST}; r.b.rule={HOST} && Method(`POST`); r.b.middlewares=x", ["a.test !Method !x"]),
        ("r.a.rule=HostRegexp(`.+`)", ["* !HostRegexp"]),
        ("r.a.rule=Host(`a.test`", ["* !rule"]),
        (f"r.a.rule={HOST}; r.a.tls.options=mutual@file", ["a.test !tls.options"]),
        (f"r.a.rule={HOST}; r.a.service=api@internal", []),
        (f"r.a.rule={HOST}; s.a.middlewares=x@file", ["a.test !x@file"]),
        (f"r.a.rule={HOST}; s.a.loadbalancer.server.scheme=h2c", ["a.test,protocol=h2c"]),
        (
            f"r.a.rule={HOST}; r.a.priority=99; r.a.middlewares=x; r.b.rule={HOST} && PathPrefix(`/x`)",
            ["a.test !x"],
        ),
        (f"{ADMIN}; r.b.middlewares=x; {STAFF}", [f"a.test/admin,{AUTH},match=prefix"]),
        (f"r.a.rule={HOST} && PathPrefix(`/x/`); r.a.middlewares=x", ["a.test/x !x"]),
        (
            f"r.a.rule={HOST}; r.a.middlewares=x; r.b.rule={HOST} && PathPrefix(`/x/`)",
            ["a.test !x", "a.test/x,match=below"],
        ),
        (f"r.A.rule={HOST}; r.a.middlewares=x", ["a.test !x"]),
        (f"r.a.rule={HOST}; r.a.priority=99; r.a.middlewares=x; {ADMIN}; r.b.entrypoints=tls", ["a.test !x"]),
        (f"r.a.rule={HOST}; r.a.priority=99; r.a.middlewares=x; {ADMIN}; r.b.middlewares=y", ["a.test !x"]),
        (
            f"r.a.rule={HOST} && Method(`POST`); r.a.priority=99; r.a.middlewares=x; {ADMIN}",
            ["a.test !Method !x", "a.test/admin,match=prefix !a"],
        ),
        (
            f"r.a.rule=HostRegexp(`^.+[.]test$`); r.a.middlewares=x; r.b.rule={HOST}",
            ["* !HostRegexp !x", "a.test !a"],
        ),
        (f"r.a.rule=Host(`10.100.100.100`); r.a.middlewares=x; r.b.rule={HOST}", ["* !x", "a.test"]),
        (f'r.a.rule={HOST} && Header("a", "\\d"); r.b.rule={HOST}', ["* !rule", "a.test !a"]),
        (f"r.a.rule={HOST}; {ADMIN}; r.b.service=noop@internal", ["a.test !b"]),
        (f"r.a.rule=HostRegexp(`.+`); r.a.service=noop@internal; {TO_HTTPS}; r.b.rule={HOST}", ["a.test"]),
        (
            f"r.a.rule={HOST} && PathPrefix(`/x`); {TO_HTTPS},x; r.b.rule={HOST}; r.b.entrypoints=web",
            ["a.test", "a.test/x,match=prefix !x"],
        ),
    ],
)
def test_routers(text, expected):
    assert shown(sites_of(traefik(text))) == expected


@pytest.mark.parametrize(
    ("router", "own", "expected"),
    [
        ("r.a.service=web-shop", "", "a.test"),
        ("r.a.service=web-shop@docker", "", "a.test"),
        ("r.a.service=app", "s.app.loadbalancer.server.port=81", "a.test,port=81"),
        ("s.app.loadbalancer.server.url=http://web:81", "", "a.test,port=81"),
        ("s.app.loadbalancer.server.port=81", "s.app.loadbalancer.server.port=81", "*,port=81"),
    ],
)
def test_a_router_protects_the_service_that_it_leads_to(router, own, expected):
    other = traefik(f"r.a.rule={HOST}; r.a.middlewares=x; {STAFF}; {router}")
    assert shown(sites_of(traefik(own) if own else {}, other)) == [f"{expected},{AUTH}"]


@pytest.mark.parametrize(
    "text", ["r.a.service=app@file", "r.a.service=app", "s.a.weighted.services[0].name=b"]
)
def test_an_unknown_target_may_be_any_service_that_gets_its_host(text):
    labels = traefik(f"r.a.rule={HOST}; r.a.middlewares=x; {STAFF}; {text}")
    found = services.read([spec("web", {}), spec("other", labels)])
    assert found["other"][0].gaps
    assert shown(services.sites_of(found, "web", routes.parse("a.test"))) == [f"a.test,{AUTH}"]
    assert not services.sites_of(found, "web", routes.parse("b.test"))


def test_another_services_router_for_a_path_of_any_host_is_a_gap():
    other = traefik("r.b.rule=PathPrefix(`/admin`); r.b.middlewares=x")
    assert shown(sites_of(traefik(f"r.a.rule={HOST}"), other)) == ["a.test !b"]


@pytest.mark.parametrize(
    ("image", "container"),
    [
        ("traefik", {"Args": ["--entrypoints.main.http.middlewares", "x@file"]}),
        ("traefik", {"Env": ["TRAEFIK_ENTRYPOINTS_MAIN_HTTP_MIDDLEWARES=x@file"]}),
        ("nginx-proxy", {"Env": ["DEFAULT_NETWORK_ACCESS=internal"]}),
    ],
)
def test_the_stacks_own_proxy_protects_every_site(image, container):
    proxy = {"Name": "proxy", "TaskTemplate": {"ContainerSpec": {"Image": image, **container}}}
    labels = traefik(f"r.a.rule={HOST}") if image == "traefik" else {"VIRTUAL_HOST": "a.test"}
    [site] = services.read([spec("web", labels), service_view(json.dumps(proxy))])["web"]
    assert site.is_guarded


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"m.x.basicAuth.users=ann:{HASH}", f",{AUTH}"),
        ("m.x.basicauth.users=ann:$apr1$salt$hash", " !x"),
        ("m.x.basicauth.users=none", " !x"),
        ("m.x.basicauth.usersfile=/users", " !x !x"),
        ("m.x.ipwhitelist.sourcerange=10.1.2.3/8, ::1", ",allow=10.0.0.0/8,allow=::1/128"),
        ("m.x.ipallowlist.sourcerange=::1; m.x.ipallowlist.ipstrategy.depth=2", ",allow=::1/128 !x"),
        (
            "m.x.forwardAuth.address=http://sso:9091/verify; m.x.forwardAuth.trustForwardHeader=true;"
            "m.x.forwardAuth.authResponseHeaders=Remote-User, Remote-Groups",
            ",forward-auth=http://sso:9091/verify Remote-User Remote-Groups",
        ),
        ("m.x.forwardauth.address=https://sso.example.com", " !x"),
        ("m.x.forwardauth.address=none", " !x"),
        ("m.x.forwardauth.trustforwardheader=true", " !x"),
        (
            "m.x.forwardauth.address=http://sso; m.x.forwardauth.authresponseheadersregex=^X-",
            ",forward-auth=http://sso/ !x",
        ),
        ("m.x.plugin.bouncer.enabled=true", " !x"),
        ("m.x.chain.middlewares=y,z@docker; m.y.compress=true; m.z.retry.attempts=2", ",compress=true"),
        ("m.x.chain.middlewares=x", " !x"),
        ("m.x.ratelimit.average=60; m.x.ratelimit.period=1m", ",rate-limit=60/m"),
        ("m.x.stripprefix.prefixes=/other,/x", ",strip-path=true"),
        ("m.x.stripprefix.prefixes=/x/y", " !x"),
        ("m.x.headers.stsSeconds=86400", ",hsts=1d"),
        ("m.x.redirectscheme.scheme=https", ""),
        (
            r"m.x.redirectregex.regex=^https?://www\.(.+); m.x.redirectregex.replacement=https://${1}",
            ",redirect=a.test",
        ),
        (
            "m.x.redirectregex.regex=^https://www.a.test/(.*); m.x.redirectregex.replacement=https://b.test/$1",
            ",redirect=b.test",
        ),
        (
            r"m.x.redirectregex.regex=^https?://(?:www\.)?(.+); m.x.redirectregex.replacement=https://www.$1",
            "",
        ),
        ("m.x.redirectregex.regex=/admin; m.x.redirectregex.replacement=/", " !x"),
    ],
)
def test_middlewares_of_another_service(text, expected):
    router = traefik("r.a.rule=Host(`www.a.test`) && PathPrefix(`/x`); r.a.middlewares=x")
    [site] = sites_of(router, traefik(text))
    assert shown([site.having(match=())]) == [f"www.a.test/x{expected}"]


def test_a_middleware_with_two_definitions_is_a_gap():
    labels = traefik(f"r.a.rule={HOST}; r.a.middlewares=x; m.x.compress=true")
    assert shown(sites_of(labels, traefik("m.x.forwardauth.address=a"))) == ["a.test !x"]


def test_a_disabled_container_has_no_site_and_version_1_is_a_gap():
    assert not sites_of(traefik(f"r.a.rule={HOST}") | {"traefik.enable": "false"})
    assert shown(sites_of({"traefik.frontend.auth.basic": "a:b"})) == ["* !traefik.frontend"]


@pytest.mark.parametrize("rule", ["(" * 99 + HOST + ")" * 99, "&&".join([f"({HOST}||{HOST})"] * 30), ""])
def test_a_rule_has_limits(rule):
    with pytest.raises(ValueError, match=r"^it "):
        traefik_rules.parse(rule)


@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        ({"": "a.test, http://b.test", ".reverse_proxy": UP}, ["a.test,port=80", "b.test,port=80,tls=off"]),
        (
            {".reverse_proxy": "{{upstreams https}}", ".tls": "internal"},
            ["a.test,tls=internal,protocol=https"],
        ),
        ({".handle_path": "/x/*", ".handle_path.0_reverse_proxy": UP}, ["a.test/x,port=80,strip-path=true"]),
        ({".reverse_proxy": UP, ".basic_auth.ann": HASH}, [f"a.test,port=80,{AUTH}"]),
        (
            {".reverse_proxy": UP, ".basicauth": "/x/*", ".basicauth.ann": HASH},
            ["a.test,port=80", f"a.test/x,port=80,{AUTH},match=any-case"],
        ),
        (
            {
                ".handle_0": "/hook/*",
                ".handle_0.reverse_proxy": UP,
                ".handle_1.reverse_proxy": UP,
                ".handle_1.basic_auth.ann": HASH,
            },
            [f"a.test,port=80,{AUTH}", "a.test/hook,port=80,match=below"],
        ),
        (
            {".handle.reverse_proxy": UP, ".handle.basic_auth.ann": HASH, ".reverse_proxy": f"/x* {UP}"},
            [f"a.test,port=80,{AUTH}", f"a.test/x,port=80,{AUTH},match=any-case,match=prefix"],
        ),
        (
            {".basic_auth": "/a*", ".basic_auth.ann": HASH, ".reverse_proxy": f"/API/* {UP}"},
            [f"a.test/API,port=80,{AUTH},match=any-case"],
        ),
        (
            {".reverse_proxy": UP, "_1": "a.test/x*", "_1.reverse_proxy": UP, "_1.import": "sso"},
            ["a.test,port=80 !a.test/x* !sso"],
        ),
        ({".reverse_proxy": UP, ".basic_auth.ann": "$2a$14$" + "a" * 53}, ["a.test,port=80 !basic_auth"]),
        ({".reverse_proxy": f"@lan {UP}", ".@lan.remote_ip": "10.0.0.0/8"}, ["a.test,port=80 !@lan"]),
        (
            {".reverse_proxy": UP, ".handle": "/x*", ".handle.respond": "403"},
            ["a.test,port=80", "a.test/x,port=80,match=any-case,match=prefix !respond"],
        ),
        ({".reverse_proxy": UP, ".import": "sso"}, ["a.test,port=80 !sso"]),
        ({".reverse_proxy": UP, ".tls.client_auth.mode": "require"}, ["a.test,port=80 !tls"]),
        (
            {".reverse_proxy": UP, ".import": "x", "_1": "(x)", "_1.encode": "gzip"},
            ["a.test,port=80,compress=true"],
        ),
        ({".redir": "https://b.test{uri} permanent"}, ["a.test,redirect=b.test"]),
        ({".route.route.reverse_proxy": UP}, ["* !route"]),
    ],
)
def test_caddy(labels, expected):
    labels = {f"caddy{key}": value for key, value in ({"": "a.test"} | labels).items()}
    assert shown(sites_of(labels)) == expected


def test_caddy_protects_the_service_that_it_names():
    other = {"caddy": "a.test", "caddy.reverse_proxy": "web:81", "caddy.basic_auth.ann": HASH}
    assert shown(sites_of({}, other)) == [f"a.test,port=81,{AUTH}"]


def test_caddy_merges_the_blocks_of_one_address():
    sites = sites_of(
        {"caddy": "a.test", "caddy.reverse_proxy": UP}, {"caddy": "a.test", "caddy.forward_auth": "b"}
    )
    assert shown(sites) == ["a.test,port=80 !forward_auth"]


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({"VIRTUAL_HOST": "a.test, b.test", "VIRTUAL_PORT": "81"}, ["a.test,port=81", "b.test,port=81"]),
        ({"VIRTUAL_PATH": "/x/", "VIRTUAL_DEST": "/"}, ["a.test/x,strip-path=true"]),
        ({"VIRTUAL_PROTO": "uwsgi"}, ["a.test !VIRTUAL_PROTO"]),
        ({"HTTPS_METHOD": "nohttps"}, ["a.test,tls=off"]),
        ({"VIRTUAL_HOST": ""}, []),
    ],
)
def test_nginx_proxy(variables, expected):
    assert shown(sites_of({"VIRTUAL_HOST": "a.test"} | variables)) == expected


def test_nginx_proxy_applies_one_containers_access_to_the_others():
    labels = {"VIRTUAL_HOST": "a.test", "VIRTUAL_PATH": "/x"}
    [site] = sites_of(labels, labels | {"NETWORK_ACCESS": "internal"})
    assert (site.route.allow[0], site.route.match) == ("127.0.0.0/8", ("prefix",))
    other = {"VIRTUAL_HOST": "a.test", "com.github.nginx-proxy.nginx-proxy.ssl_verify_client": "on"}
    assert shown(sites_of(labels, other)) == ["a.test/x,match=prefix !ssl_verify_client"]


@pytest.mark.parametrize(
    ("text", "address", "expected"),
    [
        (f"r.a.rule={HOST}; r.b.rule=Host(`b.test`); r.b.middlewares=x", "a.test", []),
        (f"r.a.rule={HOST}; r.b.rule=Host(`b.test`); r.b.middlewares=x", "c.test", ["c.test"]),
        (f"r.a.rule={HOST} && PathPrefix(`/x`); r.a.middlewares=x", "a.test", ["a.test"]),
        (f"r.a.rule={HOST}; r.b.rule=PathPrefix(`/x`); r.b.middlewares=x", "a.test", ["a.test/x"]),
        (f"r.a.rule={HOST}; r.b.rule={HOST} && PathPrefix(`/x`); r.b.middlewares=x", "a.test/y", []),
        (f"r.a.rule={HOST}; {ADMIN}; r.b.middlewares=x", "a.test/admin.php", ["a.test/admin.php"]),
        (
            "r.a.rule=Host(`b.a.test`); r.b.rule=Host(`*.a.test`) && PathPrefix(`/x`); r.b.middlewares=x",
            "b.a.test",
            ["b.a.test/x"],
        ),
        (
            "r.a.rule=Host(`*.a.test`); r.b.rule=Host(`admin.a.test`); r.b.middlewares=x",
            "*.a.test",
            ["admin.a.test"],
        ),
    ],
)
def test_where_a_route_owes_a_protection(text, address, expected):
    route = routes.parse_route(address)
    found = protection.demands(route, [route], sites_of(traefik(text)), ())
    assert [demand.route.address for demand in found] == expected
