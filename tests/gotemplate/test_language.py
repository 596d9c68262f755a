"""The template language, its errors and its resource limits."""

import tracemalloc

import pytest

from swarmpy.gotemplate.errors import TemplateError
from swarmpy.gotemplate.evaluator import Budget, render
from swarmpy.gotemplate.format_functions import FORMAT_FUNCTIONS
from swarmpy.gotemplate.parser import MAX_DEPTH, parse
from swarmpy.gotemplate.spec_functions import SPEC_FUNCTIONS

DATA = {"S": "abcdef", "N": 3, "L": ["x", "y", "z"], "M": {"b": "2", "a": "1"}, "E": "", "Big": "x" * 50_000}


def run(text, functions=SPEC_FUNCTIONS):
    return render(parse(text, functions), DATA, functions, budget=Budget(10_000, 100_000))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{{"{{ .Name }}"}} {{`}}`}}', "{{ .Name }} }}"),
        ("a \n{{- /* }} */ -}}\n b {{-3}}", "ab -3"),
        ("{{0x1f}} {{0o17}} {{1_000}} {{1.5}} {{1e3}} {{'a'}} {{true}}", "31 15 1000 1.5 1000 97 true"),
        ("{{if .E}}a{{else if eq .N 1 3}}b{{else}}c{{end}}", "b"),
        ("{{if 0}}" + "{{else if 0}}" * 500 + "{{else}}c{{end}}", "c"),
        ("{{with .E}}a{{else with .M}}{{.a}}{{$.N}}{{end}}", "13"),
        ("{{range $k, $v := .M}}{{$k}}={{$v}},{{end}}", "a=1,b=2,"),
        ("{{range .N}}{{.}}{{end}}{{range 0}}a{{else}}b{{end}}", "012b"),
        ('{{range .L}}{{if eq . "x"}}{{continue}}{{end}}{{.}}{{break}}{{end}}', "y"),
        ("{{$a := 1}}{{if 1}}{{$a := 2}}{{$a}}{{end}}{{$a}}", "21"),
        ('{{$a := ""}}{{range .L}}{{$a = print . $a}}{{end}}{{$a}}', "zyx"),
        ('{{define "t"}}<{{.}}{{$}}>{{end}}{{template "t" .N}}{{block "b" .S}}{{.}}{{end}}', "<33>abcdef"),
        ('{{or .E "default"}} {{and .E .Nope}}|{{or 1 .Nope}} {{0 | or 0 | not}}', "default |1 true"),
        ('{{lt 1 2}} {{le 2 2}} {{gt "a" "b"}} {{ge 1 2}} {{ne "a" "b"}}', "true true false false true"),
        ("{{slice .S 1 3}} {{slice .S 6}}|{{slice .L 1}} {{(slice .L 0 1 2)}}", "bc |[y z] [x]"),
        ('{{len "é"}} {{len .M}} {{index "a" 0}} {{index .L 1}} {{index .M "c"}}|', "2 2 97 y |"),
        ('{{print 1 2 "a" 3}}{{println "a" 1}}', "1 2a3a 1\n"),
        ('{{.S | printf "%.2s|%5s|%-3s|%03s|%.9s" .S "a" "b" "1"}}', "ab|    a|b  |001|abcdef"),
        ('{{printf "%03d %+d %#x %b %.2f %c %x" -7 7 255 5 1.5 65 "hi"}}', "-07 +7 0xff 101 1.50 A 6869"),
        ('{{printf "%[2]s%[1]s" "a" "b"}}{{printf "%*d %+q %2s" 3 1 "é\\n" .M}}', 'ba  1 "\\u00e9\\n" map[ a: 1  b: 2]'),
        ('{{html "<a&>"}} {{js "a\'<"}} {{urlquery "a b/é"}}', "&lt;a&amp;&gt; a\\'\\u003C a+b%2F%C3%A9"),
    ],
)  # fmt: skip
def test_output(text, expected):
    assert run(text) == run(text, FORMAT_FUNCTIONS) == expected


def test_the_function_sets_differ():
    assert run('{{join "-" "a" "b"}} {{printf "%q" `"`}}') == 'a-b """'
    assert run('{{join .L "-"}} {{printf "%q" `"`}}', FORMAT_FUNCTIONS) == 'x-y-z "\\""'


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{{.S", "unclosed action"),
        ("{{/* a", "unclosed comment"),
        ('{{"a}}', "unterminated"),
        ("{{if 1}}", "unexpected EOF"),
        ("{{if 1}}{{else}}{{else}}{{end}}", "unexpected {{else}}"),
        ("{{if 0}}{{upper .S}}{{end}}", 'function "upper" not defined'),
        ("{{if 1}}{{$a := 1}}{{end}}{{$a}}", "undefined variable"),
        ("{{$a = 1}}", "undefined variable"),
        ("{{break}}", "outside"),
        ("{{" + "9" * 5000 + "}}", "bad number"),
        ('{{template "t"}}', "not defined"),
        ("{{.M.c}}", "can't evaluate field c: the fields are a, b"),
        ("{{slice .S 0 7}}", "out of range"),
        ("{{slice .S 2 1}}", "ascending"),
        ("{{index .L -1}}", "out of range"),
        ('{{lt 1 "a"}}', "incompatible types"),
        ("{{eq .M .M}}", "incompatible types"),
        ("{{len}}", "wrong arguments for len"),
        ('{{printf "%d" .S}}', "does not fit"),
    ],
    ids=lambda value: value[:40],
)
def test_errors_have_a_message_and_a_line(text, message):
    with pytest.raises(TemplateError, match=message) as raised:
        run("{{.N}}\n\n" + text)
    assert raised.value.line == 3


DEEP_CALL = "{{" + "(print " * MAX_DEPTH + "1" + ")" * MAX_DEPTH + "}}"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{{range 1000000000000}}{{end}}", "steps"),
        ("{{range 9}}{{$.Big}}{{end}}", "larger than"),
        ('{{$a := "x"}}{{range 99}}{{$a = print $a $a}}{{end}}', "larger than"),
        ("{{join .Big" + ' ""' * 2000 + "}}", "larger than"),
        ('{{printf "' + "%[1]s" * 2000 + '" .Big}}', "larger than"),
        ('{{printf "%999999999d" 1}}', "width"),
        ('{{printf "%.*f" 999999999 1.5}}', "width"),
        ('{{define "t"}}' + DEEP_CALL + '{{template "t"}}{{end}}{{template "t"}}', "steps|nested"),
        ('{{define "t"}}{{range 1}}{{template "t"}}{{end}}{{end}}{{template "t"}}', "nested"),
        ("{{range 1}}{{else if 1}}" * 5000, "nested"),
    ],
    ids=lambda value: value[:40],
)
def test_limits_stop_a_template_before_it_uses_much_memory(text, message):
    tracemalloc.start()
    try:
        with pytest.raises(TemplateError, match=message):
            run(text)
        assert tracemalloc.get_traced_memory()[1] < 5_000_000
    finally:
        tracemalloc.stop()
