"""Reads the variables by which nginx-proxy finds a container."""

from collections.abc import Iterator, Mapping

from swarmpy.model.labels.routes import OFF
from swarmpy.model.proxy_labels.sites import MAX_SITES, Site

_PRIVATE_NETWORKS = ("127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7")
_VERIFY_LABEL = "com.github.nginx-proxy.nginx-proxy.ssl_verify_client"


def read(service: str, variables: Mapping[str, str], labels: Mapping[str, str]) -> Iterator[Site]:
    """Yield the sites of one service."""
    site = Site(service)
    if variables.get("NETWORK_ACCESS", "").strip() == "internal":
        site = site.with_networks("NETWORK_ACCESS", _PRIVATE_NETWORKS)
    if labels.get(_VERIFY_LABEL, "off") != "off":
        site = site.lacking("ssl_verify_client")
    if variables.get("VIRTUAL_HOST_MULTIPORTS"):
        yield site.lacking("VIRTUAL_HOST_MULTIPORTS", "it is not read")
        return
    for name, key in (("VIRTUAL_PORT", "port"), ("VIRTUAL_PATH", "path"), ("VIRTUAL_PROTO", "protocol")):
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
