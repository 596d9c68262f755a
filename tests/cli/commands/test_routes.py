"""`--route` and its `-add` and `-rm` forms."""

import pytest

from swarmpy.cli.commands.service.create import build_spec
from swarmpy.cli.commands.service.flags import create_flags, update_flags
from swarmpy.cli.commands.service.update import apply_update_flags
from swarmpy.cli.main import main
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.model.labels.routes import LABEL, RESTRICTIONS
from tests.cli.parsing import parsed


def test_create_and_update():
    spec = build_spec(
        parsed(create_flags(), "--route", "A.test", "--route", "host=a.test,path=/x,port=81", "i")
    )
    assert spec["Labels"] == {LABEL: "a.test; a.test/x,port=81"}

    def update(*flags):
        apply_update_flags(spec, parsed(update_flags(), *flags))
        return spec["Labels"]

    assert update("--route-add", "a.test/x/,sticky=true") == {LABEL: "a.test; a.test/x,sticky=true"}
    with pytest.raises(
        CommandError, match=r"b\.test is not a route of the service; it has: a\.test, a\.test/x"
    ):
        update("--route-rm", "b.test")
    assert update("--route-rm", "a.test", "--route-rm", "a.test/x") == {}


def test_switching_maintenance_keeps_the_routes_other_options():
    spec = build_spec(parsed(create_flags(), "--route", "a.test/x,port=81,tls=off,allow=192.0.2.0/24", "i"))
    before = spec["Labels"][LABEL]

    def add(route):
        apply_update_flags(spec, parsed(update_flags(), "--route-add", route))
        return spec["Labels"][LABEL]

    assert set(add("a.test/x,maintenance=true").split(",")) == {*before.split(","), "maintenance=true"}
    assert add("host=a.test,path=/x, maintenance=false") == before
    assert add("a.test/x,port=82,maintenance=true") == "a.test/x,port=82,maintenance=true,allow=192.0.2.0/24"
    assert add("a.test/x;b.test,maintenance=true") == "a.test/x,allow=192.0.2.0/24; b.test,maintenance=true"


def test_max_requests_and_deny_edit_a_route_and_can_be_taken_back():
    before = f"a.test/x,port=81,basic-auth=ann:$6$salt${'x' * 86}"
    spec = build_spec(parsed(create_flags(), "--route", before, "i"))

    def add(*options):
        flags = [word for one in options for word in ("--route-add", f"a.test/x,{one}")]
        apply_update_flags(spec, parsed(update_flags(), *flags))
        return spec["Labels"][LABEL].removeprefix(before)

    assert add("max-requests=4") == ",max-requests=4"
    assert add("deny=192.0.2.7", "max-requests=2") == ",max-requests=2,deny=192.0.2.7/32"
    assert add("deny=::1,deny=192.0.2.7") == ",max-requests=2,deny=192.0.2.7/32,deny=::1/128"
    assert add("deny=none,deny=::1") == ",max-requests=2,deny=::1/128"
    assert add("max-requests=none,deny=none") == ""
    with pytest.raises(CommandError, match="more than 100 networks"):
        add(*(f"deny=192.0.2.{n}" for n in range(101)))


@pytest.mark.parametrize(
    "option", ["allow=10.0.0.0/8", f"basic-auth=ann:$6$salt${'x' * 86}", "deny=::1/128", "rate-limit=5/s"]
)
def test_a_restriction_stays_until_it_is_lifted(option, monkeypatch):
    key = option.partition("=")[0]
    spec = build_spec(parsed(create_flags(), "--route", f"a.test,port=80,{option}", "i"))

    def add(route):
        apply_update_flags(spec, parsed(update_flags(), "--route-add", route))
        return [set(one.split(",")) for one in spec["Labels"][LABEL].split("; ")]

    assert add("a.test,port=81,compress=true") == [{"a.test", "port=81", "compress=true", option}]
    assert add("a.test/below;b.test")[1:] == [{"a.test/below", option}, {"b.test"}]
    assert add(f"a.test,{key}={RESTRICTIONS[key]}")[0] == {"a.test", "port=81", "compress=true"}
    monkeypatch.setattr(Client, "get", lambda *_: [{"Spec": spec | {"Name": "old"}}])
    moved = build_spec(parsed(create_flags(), "--route", "a.test/below,after=old", "i"))
    assert option in moved["Labels"][LABEL]


@pytest.mark.parametrize(
    "option", ["allow=none", "max-requests=0", "max-requests=10001", "max-requests=", "deny=a.test"]
)
def test_a_bad_limit_is_refused(option, capsys):
    assert main(["service", "update", "--route-add", f"a.test,{option}", "web"])
    assert f"{option.partition('=')[0]}: " in capsys.readouterr().err


def test_other_update_flags_do_not_choose_an_order():
    spec = build_spec(parsed(create_flags(), "--route", "a.test", "--update-delay", "1s", "i"))
    apply_update_flags(spec, parsed(update_flags(), "--rollback-parallelism", "2"))
    assert "Order" not in spec["UpdateConfig"] | spec["RollbackConfig"]
    apply_update_flags(spec, parsed(update_flags(), "--update-order", "stop-first", "--update-delay", "2s"))
    assert spec["UpdateConfig"]["Order"] == "stop-first"


@pytest.mark.parametrize(
    "arguments",
    [("service", "create", "--route", "http://a.test", "i"), ("swarm", "update", "--route-http-port", "0")],
)
def test_bad_value_names_the_flag(arguments, capsys):
    assert main(list(arguments))
    assert arguments[2] in capsys.readouterr().err
