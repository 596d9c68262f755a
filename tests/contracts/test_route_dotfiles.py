"""A route hides `.git` and `.env` directly below its path, however a request spells them."""

from tests.contracts.route_sites import root, site

__all__ = ["site"]
pytestmark = root

HIDDEN = (
    *("/.env", "/.env?x", "/.env/", "/.env.production", "/.env~", "/.git", "/.git/", "/.git/refs/heads/main"),
    *("//.env", "/%2eenv", "/.%65nv", "/%2F.git%2Fconfig", "/;a/.env", "/.env;a", "/.ENV", "/.Git/config"),
    *("/\\.env", "/%5c.git%5cconfig", "/a\\..\\.env", "/a/..%5C.env", "/.env%20"),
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
        assert set((await statuses(prefix, ("/a/../.env", "/%2e/.env"))).values()) == {400}
        with_nul = await site.curl(f"http://{prefix}/.env%00.png")
        assert with_nul.status in (400, 404)  # newer releases of HAProxy refuse to decode it
    assert set((await statuses("b.test", ("/.env", "/.git/config"))).values()) == {200}
