"""Parsing of untrusted text must take linear time: with backtracking, a 30-character name blocks the
leader.
"""

from collections.abc import Callable
from contextlib import suppress

import pytest

from swarmpy.adapters.docker import decoding
from swarmpy.api.proxy import passthrough
from swarmpy.cli.commands.service import image_registry
from swarmpy.cli.format.template import Template
from swarmpy.cli.format.template import TemplateError as FormatError
from swarmpy.cli.parser import values
from swarmpy.gotemplate.errors import TemplateError
from swarmpy.gotemplate.parser import MAX_DEPTH
from swarmpy.plan import constraints, template
from swarmpy.plan.admission import runnable, validate

SIZE = 100_000
CONTEXT = template.TemplateContext("s", "web", "t", "web.1.t", "1", template.NodeContext("n"))
CLASH = "cannot program address a conflicts with existing route "


def expand(text: str) -> None:
    with suppress(TemplateError):
        template.expand_hostname(text, CONTEXT)


def layout(text: str) -> None:
    with suppress(FormatError):
        Template(text)


CASES: list[tuple[Callable[[str], object], str, str, str]] = [
    (validate.is_dns_label, "", "a", "."),
    (validate.is_dns_label, "", "a-_", "."),
    (validate._IMAGE_PATTERN.match, "", "a", "!"),
    (validate._IMAGE_PATTERN.match, "", "a.", "!"),
    (validate._IMAGE_PATTERN.match, "", "a--", "!"),
    (validate._IMAGE_PATTERN.match, "", "a/", "!"),
    (validate._IMAGE_PATTERN.match, "a@", "a+", "!"),
    (image_registry._IMAGE_REFERENCE.match, "", "a__", "!"),
    (image_registry._IMAGE_REFERENCE.match, "", "a/", "!"),
    (values._DOMAIN.match, "", "a-", "!"),
    (runnable._SYSCTL_PATTERN.match, "", "a.", "!"),
    (constraints._KEY_PATTERN.match, "", "a.", "!"),
    (constraints._VALUE_PATTERN.match, "", "a ", "!"),
    (expand, "", "{{", ""),
    (expand, "", "{{ ", "}}"),
    (expand, "{{", " ", "x"),
    (expand, "{{/*", "*/ ", ""),
    (expand, "{{/**/", " ", "x"),
    (expand, '{{printf "%', "0", '"}}'),
    (expand, "", "{{$a := 1}}{{if $a}}{{end}}", ""),
    (layout, "", "{{", ""),
    (layout, "{{", " ", "x}"),
    (layout, "{{", " ", "}}"),
    (lambda text: passthrough._CONNECTION.search(text.encode()), "connection:", " ", "\n\r\n"),
    (decoding._SUBNET_CONFLICT.search, "", "cannot program address a ", ""),
    (decoding._SUBNET_CONFLICT.search, "", CLASH, ""),
]


@pytest.mark.timeout(60)  # quadratic parsing would take many minutes
@pytest.mark.parametrize(("read", "head", "part", "tail"), CASES)
def test_long_input_is_parsed_in_time(read: Callable[[str], object], head: str, part: str, tail: str) -> None:
    read(head + part * (SIZE // len(part)) + tail)


@pytest.mark.parametrize("depth", [MAX_DEPTH, 5000])
def test_deeply_nested_templates_are_rejected(depth: int) -> None:
    """The limit must be explicit, because the depth at which the stack overflows differs between hosts."""
    groups = "{{" + "(" * depth + ".Task.Name" + ")" * depth + "}}"
    branches = "{{if .Task}}" * depth + "web.1.t" + "{{end}}" * depth
    for begin in (
        lambda: template.expand_hostname(groups, CONTEXT),
        lambda: Template(groups).render(CONTEXT.fields()),
        lambda: Template(branches).render(CONTEXT.fields()),
    ):
        if depth == MAX_DEPTH:
            assert begin() == "web.1.t"
        else:
            with pytest.raises((TemplateError, FormatError), match="more than 50"):
                begin()
