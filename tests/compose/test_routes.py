"""`x-routes` in Compose files."""

import pytest

from swarmpy import compose
from swarmpy.compose.errors import ComposeError
from swarmpy.model.labels.routes import LABEL

HASH = "$6$salt$" + "a" * 86


@pytest.fixture
def label(tmp_path):
    def run(*values):
        paths = [tmp_path / f"{number}.yaml" for number in range(len(values))]
        for path, value in zip(paths, values, strict=True):
            path.write_text(f"services:\n  web:\n    image: i\n    x-routes: {value}\n")
        project = compose.load(list(map(str, paths)), environ={"HOST": "a.test"})
        stack = compose.convert(project, "s")
        paths[0].write_text(project.dump())
        assert compose.convert(compose.load([str(paths[0])], environ={}), "s").services == stack.services
        return stack.services[0]["Labels"].get(LABEL)

    return run


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        (["$HOST/api"], "a.test/api"),
        (
            ["[{host: a.test, port: 81, tls: off, sticky: yes}, b.test]"],
            "a.test,port=81,tls=off,sticky=true; b.test",
        ),
        (["[{host: a.test, allow: [10.0.0.0/8, '::1']}]"], "a.test,allow=10.0.0.0/8,allow=::1/128"),
        ([f"[{{host: a.test, basic-auth: 'u:{HASH.replace('$', '$$')}'}}]"], f"a.test,basic-auth=u:{HASH}"),
        (["[a.test, b.test]", "[{host: a.test, port: 81}]"], "a.test,port=81; b.test"),
        (["[a.test]", "!reset []"], None),
    ],
)
def test_routes_become_the_label(label, values, expected):
    assert label(*values) == expected


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("[https://a.test]", "has a scheme"),
        ("[{host: a.test, allow: []}]", "would admit everyone"),
        ("[{host: a.test, basic-auth: }]", "would admit everyone"),
        ("[{port: 80}]", "has no .host"),
        ("[{host: a.test, strip_path: true}]", "strip-path"),
        ("[{host: 'a.test,tls=off'}]", "not a host name"),
        ("[a.test, {host: a.test, path: /x, tls: internal}]", "differ in tls"),
        ("a.test\n    deploy: {mode: replicated-job}", "a job cannot"),
    ],
)
def test_mistakes_are_located(label, value, message):
    with pytest.raises(ComposeError, match=rf"0\.yaml:4.*{message}"):
        label(value)
