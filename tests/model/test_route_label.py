"""The route label and the cluster's route settings."""

import pytest

from swarmpy.model.labels.routes import Route, Settings, format_routes, parse, parse_settings, routes_of

USER = "ann:$6$salt$" + "a" * 86


@pytest.mark.parametrize(
    ("text", "route"),
    [
        ("Shop.Example.com.", Route("shop.example.com")),
        ("a.test,health=/up/?a=1&b=%20", Route("a.test", health="/up/?a=1&b=%20")),
        ("*/x", Route("*", "/x", tls="off")),
        ("a.test,hold-timeout=0,hsts=true", Route("a.test", hold_timeout=0, hsts=365 * 86400)),
        ("a.test,hold-timeout=2m,hsts=5m", Route("a.test", hold_timeout=120, hsts=300)),
        ("a.test,rate-limit=600/m,compress=true", Route("a.test", compress=True, rate_limit=(600, 60))),
        ("a.test/api/", Route("a.test", "/api")),
        ("*.a.test, tls=secret:star", Route("*.a.test", tls="secret", secret="star")),
        ("host=a.test,path=/v1,port=81,tls=off", Route("a.test", "/v1", 81, "off")),
        ("a.test,allow=10.0.0.0/8,allow=::1", Route("a.test", allow=("10.0.0.0/8", "::1/128"))),
        (f"a.test,basic-auth={USER},sticky=true", Route("a.test", sticky=True, basic_auth=(USER,))),
        (
            "a.test,idle-timeout=1h,https-redirect=false",
            Route("a.test", idle_timeout=3600, https_redirect=False),
        ),
    ],
)
def test_routes_parse_and_format(text, route):
    assert parse(text) == (route,) == parse(format_routes([route]))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "1 to 2000 routes"),
        ("https://a.test", "has a scheme"),
        ("a.test:8080", "not a host name"),
        ("a.test b.test", "not a host name"),
        ("*.com", "not a host name"),
        ("bücher.test", "Punycode"),
        ("192.0.2.1", "IP address"),
        ("a.test/api/*", "needs no wildcard"),
        ("a.test/a/../b", "not a path prefix"),
        ("a.test/a#b", "not a path prefix"),
        ("a.test,health=up", "not a request path"),
        ("a.test,health=/up HTTP/1.0", "not a request path"),
        ("a.test,health=/100%", "not a request path"),
        ("*,tls=auto", "no certificate can be issued"),
        ("a.test,redirect=*", "not a host name"),
        ("a.test,hold-timeout=500ms", "whole seconds"),
        ("a.test,hold-timeout=6m", "1s to 5m"),
        ("a.test,hsts=31536000", "such as 30d"),
        ("a.test,rate-limit=100", "as in 600/m"),
        ("port=80", "host is missing"),
        ("a.test,port=0", "not a port"),
        ("a.test,b.test", "not a route option"),
        ("a.test,tls=secret", "secret:NAME"),
        ("a.test,allow=fe80::1%x", "not an address"),
        ("a.test,basic-auth=ann:password", "openssl passwd"),
        ("a.test,redirect=a.test", "one other host"),
        ("a.test;a.test/", "given twice"),
        ("a.test;a.test/b,tls=off", "differ in tls"),
    ],
)
def test_invalid_routes_are_refused_and_count_as_absent(text, message):
    with pytest.raises(ValueError, match=message):
        parse(text)
    assert routes_of({"io.swarmpy.routes": text}) == ()


def test_settings():
    settings = parse_settings({"io.swarmpy.route-https-port": "8443"})
    assert settings == Settings(80, 8443)
    assert settings.url(Route("a.test", "/b")) == "https://a.test:8443/b"
    assert settings.url(Route("a.test", tls="off")) == "http://a.test"
    with pytest.raises(ValueError, match="both HTTP and HTTPS"):
        parse_settings({"io.swarmpy.route-https-port": "80"})


def test_a_label_is_parsed_once():
    """Planners ask for the routes of every service whenever a task changes."""
    assert parse("once.test,port=80") is parse("once.test,port=80")
