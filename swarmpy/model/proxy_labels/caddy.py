"""Reads the labels of caddy-docker-proxy, which spell a Caddyfile: each part of a key is a directive.

Blocks for the same address are merged, so one service's `basic_auth` protects another's `reverse_proxy`.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from swarmpy.model.labels import routes
from swarmpy.model.labels.routes import ANY_CASE, ANY_HOST, INTERNAL, OFF, Route
from swarmpy.model.proxy_labels.sites import MAX_SITES, Site, prefix_match, widest

KEY = re.compile(r"caddy(?:_[0-9]+)?(?:\.|$)")
MAX_DEPTH = 8
"""The most parts of a key that are split off. A directive that is nested more deeply becomes a
`Gap` anyway.
"""
_PART = re.compile(r"(?:[0-9]+_)?(.+?)(?:_[0-9]+)?", re.DOTALL)
_WORD = re.compile(r"\{\{.{0,100}?\}\}|[^\s\"`]+")
_UPSTREAMS = re.compile(
    r"\{\{ *upstreams(?: +(?P<scheme>https?|h2c))?(?: +(?P<port>[0-9]+)| +lowestExposedPort)? *\}\}"
)
_ADDRESS = re.compile(r"(?P<scheme>https?://)?(?P<host>[^:/]*)(?P<port>:80|:443)?(?P<path>/.*)?")
_REDIRECT = re.compile(r"https?://([^/{*]+)\{uri\}(?: (?:permanent|temporary|30[1278]))?")
_GROUPS = ("handle", "handle_path", "route")


@dataclass
class _Directive:
    owner: str
    name: str
    words: list[str] = field(default_factory=list)
    children: dict[str, _Directive] = field(default_factory=dict)


class _Rule(NamedTuple):
    """A directive without its matcher, and the requests that it applies to."""

    directive: _Directive
    words: list[str]
    path: str
    match: tuple[str, ...] = ()
    is_exact: bool = False
    strips: bool = False
    matcher: str = ""
    """The directive's matcher, if it is not a plain path."""
    group: str = ""
    """Identifies the rule's `handle` block. A request enters only one such block, and does so before it meets
    a `reverse_proxy` outside the blocks.
    """

    def covers(self, path: str) -> bool:
        return Route(ANY_HOST, self.path, match=self.match).covers(path)


def read(labels: Mapping[str, Mapping[str, str]]) -> list[Site]:
    """Return the sites in the labels of a stack's services."""
    blocks: dict[str, list[_Directive]] = {}
    for owner, found in labels.items():
        for block in _blocks(owner, found):
            for address in " ".join(block.words).replace(",", " ").split():
                blocks.setdefault(address, []).extend(block.children.values())
    sites: list[Site] = []
    for address, directives in blocks.items():
        if address.startswith("("):
            continue
        if len(sites) > MAX_SITES or len(directives) > MAX_SITES:
            owners = dict.fromkeys(one.owner for one in directives)
            sites += (
                _at(address, owner).lacking("caddy", "the stack has too many labels") for owner in owners
            )
        else:
            sites += _sites(address, list(_rules(_imported(directives, blocks))))
    return sites


def _blocks(owner: str, labels: Mapping[str, str]) -> list[_Directive]:
    root = _Directive(owner, "")
    for key in filter(KEY.match, sorted(labels)):
        node = root
        for part in re.split(r"(?<!\\)\.", key, maxsplit=MAX_DEPTH):
            match = _PART.fullmatch(part)
            name = match[1].replace("\\.", ".") if match else ""
            node = node.children.setdefault(part, _Directive(owner, name))
        node.words = [word for word in _WORD.findall(labels[key]) if word != '{{""}}']
    return list(root.children.values())


def _imported(directives: list[_Directive], blocks: Mapping[str, list[_Directive]]) -> list[_Directive]:
    """Replace each `import` of one of the stack's snippets. Any other stays, and becomes a gap."""
    result: list[_Directive] = []
    for one in directives:
        snippet = blocks.get(f"({' '.join(one.words)})") if one.name == "import" else None
        if snippet is None or len(result) + len(snippet) > MAX_SITES:
            result.append(one)
        else:
            result += (_Directive(one.owner, other.name, other.words, other.children) for other in snippet)
    return result


def _rules(directives: list[_Directive]) -> Iterator[_Rule]:
    for directive in directives:
        rule = _with_matcher(directive)
        if directive.name not in _GROUPS:
            yield rule
            continue
        children = directive.children.values()
        is_final = directive.name != "route" and any(one.name == "reverse_proxy" for one in children)
        for child in children:
            inner = _with_matcher(child)
            has_matcher = inner.matcher or inner.path != "/" or inner.is_exact
            yield rule._replace(
                directive=child,
                words=inner.words,
                strips=directive.name == "handle_path",
                matcher=child.words[0] if has_matcher else rule.matcher,
                group=" ".join((directive.name, *directive.words)) if is_final else "",
            )


def _with_matcher(directive: _Directive) -> _Rule:
    first, *rest = directive.words or [""]
    if first.startswith("@"):
        return _Rule(directive, rest, "/", matcher=first)
    if not first.startswith(("/", "*")):
        return _Rule(directive, directive.words, "/")
    try:
        path = routes.from_options([("host", "a"), ("path", first.removesuffix("*"))]).path
    except ValueError:
        return _Rule(directive, rest, "/", matcher=first)
    if not first.endswith("*"):
        return _Rule(directive, rest, path, (ANY_CASE,), is_exact=True)
    return _Rule(directive, rest, path, (ANY_CASE, *prefix_match(first.removesuffix("*"))))


def _sites(address: str, rules: list[_Rule]) -> Iterator[Site]:
    """Yield a site for each `reverse_proxy` and redirect, and for each path below one of them that has rules
    of its own.
    """
    ends = [rule for rule in rules if rule.directive.name == "reverse_proxy" or _redirect_of(rule)]
    guards = [rule for rule in rules if rule not in ends and not rule.directive.name.startswith("@")]
    owners = {rule.directive.owner for rule in ends}
    for owner in dict.fromkeys(rule.directive.owner for rule in guards):
        # This service has no `reverse_proxy` here, but may be served by something that is not read, such as a
        # nested block.
        if owner not in owners:
            site = Site(owner)
            for guard in guards:
                site = _guarded(site, guard)
            yield site
    for path in dict.fromkeys(rule.path for rule in (*ends, *guards)):
        above = [rule for rule in ends if rule.covers(path)]
        longest = max((len(rule.path) for rule in above), default=0)
        for end in (rule for rule in above if len(rule.path) == longest):
            applying = [guard for guard in guards if guard.covers(path) and _precedes(guard, end)]
            match = widest([rule.match for rule in (end, *applying) if rule.path == path != "/"])
            site = _ending(_at(address, end.directive.owner).having(path=path, match=match), end)
            for guard in applying:
                site = _guarded(site, guard)
            if end.is_exact and not site.route.is_protected:
                site = site.lacking(end.path, "a route also serves all that is below its path")
            if end.strips and path != end.path:
                site = site.lacking("handle_path", "a route strips only its own path")
            yield site


def _precedes(guard: _Rule, end: _Rule) -> bool:
    """Return whether a request that matches both rules may meet `guard` before `end` answers it."""
    return bool(guard.matcher) or not (guard.group and end.group) or guard.group == end.group


def _at(address: str, owner: str) -> Site:
    match = _ADDRESS.fullmatch(address)
    if match is None:
        return Site(owner).lacking(address, "routes answer only on their own ports")
    site = Site(owner).on_host(match["host"])
    if match["path"]:
        site = site.lacking(address, "a path in a site's address is not read")
    return site.having(tls=OFF) if match["scheme"] == "http://" or match["port"] == ":80" else site


def _redirect_of(rule: _Rule) -> str:
    """Return the host to which the rule sends all its requests, or ""."""
    match = _REDIRECT.fullmatch(" ".join(rule.words))
    is_plain = rule.directive.name == "redir" and not (rule.matcher or rule.is_exact)
    return match[1].lower() if match and is_plain else ""


def _ending(site: Site, rule: _Rule) -> Site:
    if host := _redirect_of(rule):
        if site.route.host in (host, ANY_HOST):
            return site.lacking("redir", "a route redirects only to another host")
        return site.with_option("redir", "redirect", [host])
    site = site.having(strip_path=rule.strips and rule.path != "/")
    if rule.matcher:
        site = site.lacking(rule.matcher, "routes match only a host and a path")
    for child in rule.directive.children.values():
        site = site.lacking(child.name)
    upstreams = _UPSTREAMS.fullmatch(" ".join(rule.words))
    if upstreams is None:
        return site.towards("reverse_proxy", " ".join(rule.words))
    if upstreams["port"]:
        site = site.with_option("reverse_proxy", "port", [upstreams["port"]], "its port is not valid")
    return site.having(protocol=upstreams["scheme"] or "http")


def _guarded(site: Site, rule: _Rule) -> Site:
    name = rule.directive.name
    children = rule.directive.children.values()
    if name == "log":
        return site
    if name == "encode":
        return site.having(compress=True)
    if name == "tls" and all(child.name in ("dns", "resolvers") for child in children):
        is_internal = rule.words == ["internal"] and site.route.tls != OFF
        return site.having(tls=INTERNAL) if is_internal else site
    if name in ("basic_auth", "basicauth"):
        if rule.matcher:
            site = site.lacking(rule.matcher, "routes match only a host and a path")
        return site.with_users(name, (f"{child.name}:{' '.join(child.words)}" for child in children))
    if name == "import":
        return site.lacking(" ".join(rule.words), "the stack's labels do not define it")
    return site.lacking(name)
