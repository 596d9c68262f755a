"""What the labels of Traefik, caddy-docker-proxy and nginx-proxy become."""

import json

import pytest

from swarmpy.model.labels import routes
from swarmpy.model.proxy_labels import protection, services, traefik_rules
from swarmpy.model.specs import service_view

HASH = "$6$salt$" + "a" * 86
AUTH = f"basic-auth=ann:{HASH}"
HOST = "Host(`a.test`)"
TO_HTTPS = "m.s.redirectscheme.scheme=https; r.a.entrypoints=web; r.a.middlewares=s"
UP = "{{upstreams 80}}"


def spec(name, labels):
    container = {"Labels": labels, "Env": [f"{key}={text}" for key, text in labels.items() if key.isupper()]}
    return service_view(json.dumps({"Name": name, "TaskTemplate": {"ContainerSpec": container}}))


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
    ],
)
def test_routers(text, expected):
    assert shown(sites_of(traefik(text))) == expected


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
    assert shown(sites_of(router, traefik(text))) == [f"www.a.test/x{expected}"]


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
            ["a.test,port=80", f"a.test/x,port=80,{AUTH}"],
        ),
        (
            {
                ".handle_0": "/hook/*",
                ".handle_0.reverse_proxy": UP,
                ".handle_1.reverse_proxy": UP,
                ".handle_1.basic_auth.ann": HASH,
            },
            [f"a.test,port=80,{AUTH}", "a.test/hook,port=80"],
        ),
        ({".reverse_proxy": UP, ".basic_auth.ann": "$2a$14$" + "a" * 53}, ["a.test,port=80 !basic_auth"]),
        ({".reverse_proxy": f"@lan {UP}", ".@lan.remote_ip": "10.0.0.0/8"}, ["a.test,port=80 !@lan"]),
        (
            {".reverse_proxy": UP, ".handle": "/x*", ".handle.respond": "403"},
            ["a.test,port=80", "a.test/x,port=80 !respond"],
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


@pytest.mark.parametrize(
    ("text", "address", "expected"),
    [
        (f"r.a.rule={HOST}; r.b.rule=Host(`b.test`); r.b.middlewares=x", "a.test", []),
        (f"r.a.rule={HOST}; r.b.rule=Host(`b.test`); r.b.middlewares=x", "c.test", ["c.test"]),
        (f"r.a.rule={HOST} && PathPrefix(`/x`); r.a.middlewares=x", "a.test", ["a.test"]),
        (f"r.a.rule={HOST}; r.b.rule=PathPrefix(`/x`); r.b.middlewares=x", "a.test", ["a.test/x"]),
        (f"r.a.rule={HOST}; r.b.rule={HOST} && PathPrefix(`/x`); r.b.middlewares=x", "a.test/y", []),
    ],
)
def test_where_a_route_owes_a_protection(text, address, expected):
    route = routes.parse_route(address)
    found = protection.demands(route, [route], sites_of(traefik(text)), ())
    assert [demand.route.address for demand in found] == expected
