"""The real Traefik reads the same labels, and serves, refuses and redirects the same requests."""

import asyncio
import json
import socket
import subprocess
from contextlib import suppress
from ipaddress import ip_address, ip_network
from itertools import product

import aiohttp
import pytest
from aiohttp import web

from swarmpy.model.labels import routes
from swarmpy.model.proxy_labels import services
from swarmpy.model.specs import service_view
from tests.plugins.prerequisites import TRAEFIK

pytestmark = [pytest.mark.traefik, pytest.mark.full]

MIDDLEWARES = {
    "auth.basicAuth.users": "ann:$6$salt$" + "a" * 86,
    "office.ipAllowList.sourceRange": "192.0.2.0/24",
    "local.ipallowlist.sourcerange": "192.0.2.0/24, 127.0.0.9/8",
    "both.chain.middlewares": "local,auth@docker",
    "strip.stripprefix.prefixes": "/x",
    "bare.redirectregex.regex": r"^https?://www\.(.+)",
    "bare.redirectregex.replacement": "http://${1}",
}
ROUTERS = [
    ("Host(`a.test`) || Host(`b.test`) && PathPrefix(`/x`)", "", ""),
    ('(HOST(`c.test`) || host("D.test")) && PathPrefix(`/x`)', "strip", ""),
    ("Host(`e.test`)", "auth", ""),
    ("Host(`e.test`) && PathPrefix(`/x`)", "", ""),
    ("Host(`f.test`)", "both", "100"),
    ("Host(`f.test`) && PathPrefix(`/x`)", "", ""),
    ("Host(`g.test`)", "local", ""),
    ("Host(`g.test`) && PathPrefix(`/x/y`)", "office", ""),
    ("Host(`h.test`) || Host(`www.h.test`)", "bare", ""),
    ("Host(`i.test`) || Host(`j.test`) || Host(`k.test`)", "auth", ""),
    ("Host(`i.test`) && PathPrefix(`/x`)", "", ""),
    ("Host(`l.test`) || Host(`m.test`) && PathPrefix(`/x/`)", "", "1"),
    ("Host(`l.test`) && PathPrefix(`/x`)", "auth", ""),
    ("Host(`m.test`)", "auth", "-1"),
]
HOSTS = [f"{name}.test" for name in (*"abcdefghijlmnz", "www.h")]
PATHS = ("/", "/x/z", "/x/y/z", "/z")
NEAR_MISSES = [
    (host, path) for host in ("l.test", "m.test") for path in ("/x", "/x/", "/x.php", "/xy/z", "/X")
]


def labels_for(port):
    labels = {f"traefik.http.middlewares.{key}": value for key, value in MIDDLEWARES.items()}
    labels["traefik.http.services.app.loadbalancer.server.port"] = str(port)
    for index, values in enumerate(ROUTERS):
        fields = zip(("rule", "middlewares", "priority"), values, strict=True)
        labels |= {f"traefik.http.routers.r{index}.{key}": value for key, value in fields if value}
    labels["traefik.http.routers.Mixed.rule"] = "Host(`n.test`)"
    labels["traefik.http.routers.mixed.middlewares"] = "auth"
    return labels


def by_routes(found, host, path):
    """Return the status that the routes give, and the path that the task gets or the redirect's host."""
    matching = [one for one in found if one.takes(path) or not one.covers(path)]
    route = routes.serving(matching, routes.Route(host, path))
    if route is None:
        return 404, ""
    if route.redirect:
        return 302, route.redirect
    if route.allow and not any(ip_address("127.0.0.1") in ip_network(one) for one in route.allow):
        return 403, ""
    if route.basic_auth:
        return 401, ""
    return 200, path.removeprefix(route.path) if route.strip_path else path


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as held:
        return held.getsockname()[1]


@pytest.fixture
async def traefik():
    """Yield its port and the labels. One server is both the application and the Engine that lists it."""
    port, front = free_port(), free_port()
    network = {"Networks": {"edge": {"IPAddress": "127.0.0.1"}}}
    container = {"Id": "a", "Name": "/web", "State": {"Running": True, "Status": "running"}}
    container |= {"Config": {"Labels": labels_for(port)}, "NetworkSettings": network}
    replies = {"version": {"ApiVersion": "1.44"}, "containers/json": [{"Id": "a"}], "a/json": container}

    async def serve(request):
        for ending, reply in replies.items():
            if request.path.endswith(ending):
                return web.json_response(reply)
        return web.Response(text=request.path, headers={"Api-Version": "1.44"})

    runner = web.ServerRunner(web.Server(serve))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    process = await asyncio.create_subprocess_exec(
        TRAEFIK,
        "--global.checknewversion=false",
        f"--entrypoints.main.address=127.0.0.1:{front}",
        f"--providers.docker.endpoint=tcp://127.0.0.1:{port}",
        "--providers.docker.watch=false",
        stdin=subprocess.DEVNULL,
    )
    try:
        yield front, labels_for(port)
    finally:
        process.kill()
        await process.wait()
        await runner.cleanup()


@pytest.mark.timeout(120)
async def test_every_request_has_the_same_outcome(traefik):
    port, labels = traefik
    spec = service_view(json.dumps({"Name": "web", "TaskTemplate": {"ContainerSpec": {"Labels": labels}}}))
    sites = services.read([spec])["web"]
    assert not any(site.gaps for site in sites)

    async def by_traefik(host, path):
        url = f"http://127.0.0.1:{port}{path}"
        async with aiohttp.request("GET", url, headers={"Host": host}, allow_redirects=False) as reply:
            if reply.status == 302:
                return 302, reply.headers["Location"].split("/")[2]
            return reply.status, await reply.text() if reply.status == 200 else ""

    while True:
        with suppress(aiohttp.ClientError):
            if await by_traefik("a.test", "/") == (200, "/"):
                break
        await asyncio.sleep(0.1)
    found = [site.route for site in sites]
    for host, path in (*product(HOSTS, PATHS), *NEAR_MISSES):
        assert by_routes(found, host, path) == await by_traefik(host, path), (host, path)
