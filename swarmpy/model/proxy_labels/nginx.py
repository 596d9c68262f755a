"""Reads the variables by which nginx-proxy finds a container."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from swarmpy.model.labels.routes import OFF
from swarmpy.model.proxy_labels.sites import MAX_SITES, Site

_PRIVATE_NETWORKS = ("127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7")
_VERIFY_LABEL = "com.github.nginx-proxy.nginx-proxy.ssl_verify_client"


class Container(NamedTuple):
    """What nginx-proxy sees of a service."""

    variables: Mapping[str, str]
    labels: Mapping[str, str]


def read(containers: Mapping[str, Container], own: Mapping[str, str]) -> Iterator[Site]:
    """Yield the sites of a stack's services. `own` has the variables of the stack's own nginx-proxy.

    One container's `ssl_verify_client` applies to its whole host, and its NETWORK_ACCESS to all containers
    with the same host and path.
    """
    found = [(site, one) for name, one in containers.items() for site in _sites(name, one.variables)]
    verified = {site.route.host for site, one in found if one.labels.get(_VERIFY_LABEL, "off") != "off"}
    access: dict[str, set[str]] = {}
    for site, one in found:
        if text := one.variables.get("NETWORK_ACCESS", "").strip():
            access.setdefault(site.route.address, set()).add(text)
    for bare, _ in found:
        site = bare.lacking("ssl_verify_client") if bare.route.host in verified else bare
        if "internal" in access.get(site.route.address, {own.get("DEFAULT_NETWORK_ACCESS")}):
            site = site.with_networks("NETWORK_ACCESS", _PRIVATE_NETWORKS)
        yield site


def _sites(service: str, variables: Mapping[str, str]) -> Iterator[Site]:
    site = Site(service)
    if variables.get("VIRTUAL_HOST_MULTIPORTS"):
        yield site.lacking("VIRTUAL_HOST_MULTIPORTS", "it is not read")
        return
    if path := variables.get("VIRTUAL_PATH", "").strip():
        site = site.at_prefix("VIRTUAL_PATH", path)
    for name, key in (("VIRTUAL_PORT", "port"), ("VIRTUAL_PROTO", "protocol")):
        if text := variables.get(name, "").strip():
            value = "h2c" if text == "grpc" else text
            site = site.with_option(name, key, [value], "a route cannot have its value")
    if destination := variables.get("VIRTUAL_DEST"):
        site = site.having(strip_path=site.route.path != "/")
        if destination != "/":
            site = site.lacking("VIRTUAL_DEST", "a route can only strip its path")
    method = variables.get("HTTPS_METHOD")
    site = site.having(tls=OFF) if method == "nohttps" else site.having(https_redirect=method != "noredirect")
    for host in variables.get("VIRTUAL_HOST", "").split(",", MAX_SITES):
        if host.strip():
            yield site.on_host(host.strip())
