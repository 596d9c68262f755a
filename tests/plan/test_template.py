"""Templates in container specs: validation, expansion and compatibility with swarmpy 0.1.0."""

import pytest

from swarmpy.gotemplate.errors import TemplateError
from swarmpy.model.specs import ContainerSpec
from swarmpy.plan.template import (
    NodeContext,
    TemplateContext,
    check_container,
    expand_container,
)

LABELS = {"team": "a"}
CONTEXT = TemplateContext(
    "s", "web", "0123456789abcdefghijklmno", "web.2.t", "2", NodeContext("n", "host"), LABELS
)


def expand(*env):
    spec = ContainerSpec(env=env)
    check_container(spec, "web", LABELS)
    return expand_container(spec, CONTEXT).env[0]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{{.Service.Name}}.{{ .Task.Slot }} {{- /* c */ -}} {{ /* d */ }}!", "web.2!"),
        ('{{.Task.Slot | join "-" (index .Service.Labels "team") (index .Service "Name")}}', "a-web-2"),
        ('{{printf "%s %v %d %q %%, 5%" 1 .Service.Labels 010 `a"b`}}', '1 map[team:a] 10 "a"b" %, 5%'),
    ],
)
def test_first_release_syntax_is_unchanged(text, expected):
    assert expand(text) == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('F={{"{{ .Name }}"}}', "F={{ .Name }}"),
        ("{{slice .Task.ID 0 12}}", "0123456789ab"),
        ('{{printf "%.12s" .Task.ID}}', "0123456789ab"),
        ("{{slice .Node.Hostname 0 3}}", "hos"),
        ('{{slice "abcd" (len .Node.Hostname)}}', ""),
        ("{{index .Task.Slot 0}}", "50"),
        ("{{(.Node).ID}}", "n"),
        ('{{if eq .Task.Slot "1"}}primary{{else}}replica{{end}}', "replica"),
        ('{{if index .Service.Labels "x"}}{{.Service.Labels.x}}{{end}}', ""),
        ("{{$a := .Task}}{{$a = .Node}}{{$a.Hostname}}", "host"),
        ('{{slice "é" 1}}', "\ufffd"),
    ],
)
def test_the_full_language_is_accepted(text, expected):
    assert expand(text) == expected


@pytest.mark.parametrize(
    "text",
    [
        "{{.Service.Labels.Nope}}",
        "{{if false}}{{.Task.Nope}}{{end}}",
        "{{with .Node}}{{if false}}{{.Platform.Nope}}{{end}}{{end}}",
        "{{$n := .Node}}{{range 0}}{{$n.Nope}}{{end}}",
        "{{or true .Task.ID.Nope}}",
    ],
)
def test_unknown_field_is_rejected_in_any_branch(text):
    with pytest.raises(TemplateError, match="can't evaluate field Nope"):
        check_container(ContainerSpec(env=(text,)), "web", LABELS)


def test_an_index_that_does_not_fit_the_real_value_fails_on_the_node():
    spec = ContainerSpec(hostname="{{slice .Node.Hostname 0 9}}")
    check_container(spec, "web", LABELS)
    with pytest.raises(
        TemplateError, match="0 9}}' cannot be expanded: error calling slice: index out of range"
    ):
        expand_container(spec, CONTEXT)


def test_the_templates_of_a_spec_share_one_budget():
    loop = "{{range 5000}}{{end}}"
    assert expand(loop) == ""
    with pytest.raises(TemplateError, match="steps"):
        check_container(ContainerSpec(env=(loop,) * 10), "web", LABELS)


def test_length_alone_does_not_exceed_the_limits():
    assert expand("{{.Task.Slot}}" * 20_000) == "2" * 20_000
