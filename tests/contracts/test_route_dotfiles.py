"""A route hides `.git` and `.env` directly below its path, however a request spells them."""

from dataclasses import replace

from tests.contracts.proxy_site import config
from tests.contracts.route_sites import root, site

__all__ = ["site"]
pytestmark = root

HIDDEN = (
    *("/.env", "/.env?x", "/.env/", "/.env.production", "/.env~", "/.git", "/.git/", "/.git/refs/heads/main"),
    *("//.env", "/%2eenv", "/.%65nv", "/%2F.git%2Fconfig", "/;a/.env", "/.env;a", "/.ENV", "/.Git/config"),
    *("/\\.env", "/%5c.git%5cconfig", "/a/..%5C.env", "/.env%20"),
)
SERVED = ("/", "/env", "/.gitignore", "/.environment", "/.well-known/a", "/ann/shop.git/info", "/a/raw/.env")


async def test_dotfiles_are_hidden_unless_the_route_allows_them(site):
    routes = "a.test,tls=off;a.test/v1.0,tls=off,strip-path=true;b.test,tls=off,dotfiles=true"
    await site.apply({routes: "t1"})

    async def statuses(prefix, paths):
        return {path: (await site.curl(f"http://{prefix}{path}")).status for path in paths}

    for prefix in ("a.test", "a.test/v1.0"):
        assert await statuses(prefix, HIDDEN) == dict.fromkeys(HIDDEN, 404)
        assert await statuses(prefix, SERVED) == dict.fromkeys(SERVED, 200)
        assert set((await statuses(prefix, ("/a/../.env", "/%2e/.env", "/a\\..\\.env"))).values()) == {400}
        with_nul = await site.curl(f"http://{prefix}/.env%00.png")
        assert with_nul.status in (400, 404)  # newer releases of HAProxy refuse to decode it
    assert set((await statuses("b.test", ("/.env", "/.git/config"))).values()) == {200}


async def test_the_private_files_of_a_build_are_hidden_at_any_depth(site):
    wanted = config({"a.test,tls=off;b.test,tls=off,dotfiles=true": "t1"})
    names = (".git", "prod.env", "token", "??.env")
    backends = tuple(replace(one, private_files=names) for one in wanted.backends)
    await site.proxy.apply(site.namespace, replace(wanted, backends=backends))
    hidden = (
        *("/prod.env", "/a/b/PROD.ENV?x", "/a%2Fprod%2eenv", "/a\\prod.env", "/prod.env/", "/prod.env;a"),
        *("/prod.env.", "/prod.env%20", "/prod.env/a%5c..", "/a/.git/config", "/%C3%A9.env", "/a/token"),
    )
    served = ("/prodxenv", "/my-prod.env", "/token/new", "/token.js", "/a/shop.git/info", "/a/.gitignore")
    found = {path: (await site.get("a.test", path)).status for path in (*hidden, *served)}
    assert found == dict.fromkeys(hidden, 404) | dict.fromkeys(served, 200)
    assert [(await site.get("b.test", path)).status for path in ("/.git/config", "/prod.env")] == [200, 404]
