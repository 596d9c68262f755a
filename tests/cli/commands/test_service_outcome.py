"""What `service update` and related commands say when a change does not do what it appears to."""

import copy
import io
import shlex

import pytest

from swarmpy.cli.commands.service.waiting.outcome import OutcomeReporter
from swarmpy.cli.commands.service.waiting.progress import ServiceProgress
from swarmpy.cli.format.progress import ProgressWriter
from swarmpy.cli.format.task_logs import last_log_lines
from swarmpy.client.api import Client
from tests.cli.conftest import Run
from tests.cli.fake_swarm_daemon import FakeDaemon
from tests.cli.service_samples import FULL


@pytest.fixture
def service(daemon: FakeDaemon) -> dict:
    spec = {**copy.deepcopy(FULL), "UpdateConfig": {"Monitor": 10_000_000}}
    return daemon.cluster.services[daemon.cluster.create(spec)["ID"]]


@pytest.mark.parametrize(
    ("flags", "warning"),
    [
        ("--env-rm A=1", "--env-rm A=... has no effect: it takes only a name, so use --env-rm A"),
        ("--env-rm Z", "--env-rm Z has no effect"),
        ("--env-add A=1", "--env-add A has no effect: the service already has"),
        ("--env-add A=2 --env-add A=3", "only the last value counts"),
        ("--env-add NOT_IN_THE_SHELL", "unsets the variable"),
        ("--label-rm a=1", "use --label-rm a"),
        ("--container-label-add c=d", "already has"),
        ("--sysctl-rm x", "no such entry"),
        ("--ulimit-rm nofile", "no such entry"),
        ("--group-add g --group-rm wheel --group-add wheel", "--group-rm removes it again"),
        ("--constraint-rm 'node.labels.a == b'", "did you mean 'node.labels.a==b'?"),
        ("--placement-pref-rm spread=node.labels.x", "no such entry"),
        ("--generic-resource-add gpu=1", "already has"),
        ("--mount-rm data", "did you mean '/v'?"),
        ("--mount-rm /v --mount-add type=tmpfs,target=/v", "--mount-rm removes it again"),
        ("--dns-add 1.1.1.1", "the order is now 1.1.1.1, 8.8.8.8"),
        ("--dns-option-add ndots:1 --dns-option-add ndots:2", "does not replace ndots:1"),
        ("--host-add db:10.0.0.1", "does not replace db:10.0.0.5, which is listed first"),
        ("--host-add other:10.0.0.9", "already has"),
        ("--host-rm other:10.0.0.1", "the service has only other:10.0.0.9"),
        ("--publish-rm 8080", "did you mean '80'?"),
        ("--publish-rm 9090:80", "removes 8080:80"),
        ("--publish-add 9090:80", "does not replace 8080:80"),
        ("--publish-add 8080:80", "already has"),
        ("--network-rm back9", "not attached"),
        ("--cap-add KILL --cap-drop KILL", "--cap-add takes precedence"),
        ("--image nginx:1 --no-resolve-image", "no task is replaced"),
    ],
)
def test_surprising_edit_warns(flags: str, warning: str, service: dict, swarmpy: Run) -> None:
    done = swarmpy("service", "update", "-d", *shlex.split(flags), "web")
    assert (done.code, done.out) == (0, "web\n")
    assert warning in done.err


@pytest.mark.parametrize(
    "flags",
    [
        "--env-rm A --env-add A=1 --env-add B=3 --label-add bare --sysctl-rm net.core.somaxconn=1",
        "--host-rm db --host-add db:10.0.0.1 --host-add db:10.0.0.2 --host-add other=::1",
        "--publish-rm 8080:80 --publish-add 9090:80 --publish-add 53:53/udp",
        "--mount-add type=tmpfs,target=/v --dns-add 9.9.9.9 --cap-add NET_RAW --cap-drop NET_ADMIN",
        "--image nginx:1 --no-resolve-image --force",
    ],
)
def test_plain_edit_is_silent(flags: str, service: dict, swarmpy: Run) -> None:
    assert swarmpy("service", "update", "-d", *shlex.split(flags), "web").err == ""


def test_port_that_is_removed_and_added_stays_published(service: dict, swarmpy: Run) -> None:
    """The docker CLI drops it, which takes the service offline."""
    done = swarmpy("service", "update", "-d", "--publish-rm", "80", "--publish-add", "8080:80", "web")
    assert (done.err, service["Spec"]["EndpointSpec"]) == ("", FULL["EndpointSpec"])


def test_capability_that_only_cancels_warns(service: dict, swarmpy: Run) -> None:
    container = service["Spec"]["TaskTemplate"]["ContainerSpec"]
    container.update(CapabilityAdd=["CAP_CHOWN"], CapabilityDrop=["CAP_SYS_TIME"])
    err = swarmpy("service", "update", "-d", "--cap-drop", "chown", "--cap-add", "sys_time", "web").err
    assert "--cap-drop CAP_CHOWN only cancels" in err
    assert "--cap-add CAP_SYS_TIME only cancels" in err


@pytest.mark.parametrize("flags", [(), ("--fail-on-rollback",)])
def test_quiet_update_reports_rollback(flags: tuple[str, ...], service: dict, swarmpy: Run) -> None:
    assert swarmpy("service", "update", "-q", "--force", *flags, "web").code == 0
    service["UpdateStatus"] = {"State": "rollback_completed", "Message": "rollback completed"}
    done = swarmpy("service", "update", "-q", "--force", *flags, "web")
    assert (done.code, done.out, done.err.count("it was rolled back")) == (1, "web\n", 1)
    assert swarmpy("service", "rollback", "-q", "web").err == ""


def test_fail_on_rollback_needs_to_wait(daemon: FakeDaemon, service: dict, swarmpy: Run) -> None:
    done = swarmpy("service", "update", "-d", "--fail-on-rollback", "web")
    assert (done.code, daemon.sent("POST", ".*")) == (1, [])
    assert "omit --detach" in done.err


def test_scale_resumes_paused_update_and_rollback_reverts_only_it(service: dict, swarmpy: Run) -> None:
    service["UpdateStatus"] = {"State": "paused"}
    assert "resumes it" in swarmpy("service", "scale", "-d", "web=3").err
    assert "keeps its image" in swarmpy("service", "rollback", "-d", "web").err


def test_log_lines_are_bounded_and_escaped(daemon: FakeDaemon, service: dict) -> None:
    task = next(iter(daemon.cluster.tasks))
    daemon.cluster.logs = [(1, b"early\n")] * 30 + [(2, b"\x1b[2J\xff\n"), (1, b"x" * 5000 + b"\n")]
    _, *lines = last_log_lines(daemon.host, task)
    assert lines == ["  | early"] * 8 + [r"  | \x1b[2J\xff", "  | " + "x" * 999 + "…"]
    daemon.cluster.logs = [(3, b"w2 did not answer\n")]
    assert last_log_lines(daemon.host, task) == [
        f"Cannot read the logs of task {task[:12]}: w2 did not answer"
    ]


def test_old_tasks_are_reported_at_the_end(daemon: FakeDaemon) -> None:
    reports: list[str] = []
    status = {"name": "a", "job": False, "running": 1, "finished": 0, "total": 3, "outdated": 2}
    OutcomeReporter(reports.append).shortfall(Client(daemon.host), status)
    assert reports == [
        "Warning: service a is not stable: only 1 of 3 tasks run its current spec; 2 still on an older spec"
    ]


@pytest.mark.parametrize("plain", [True, False])
@pytest.mark.parametrize("replicas", [2, 21])
def test_long_error_is_shown_in_full(plain: bool, replicas: int, daemon: FakeDaemon) -> None:
    daemon.cluster.create({"Name": "a", "TaskTemplate": {}, "Mode": {"Replicated": {"Replicas": replicas}}})
    daemon.cluster.stuck, daemon.cluster.task_error = True, "x" * 300 + ": \x1bthe cause"
    stream = io.StringIO()
    ServiceProgress("a", ProgressWriter(stream, plain=plain), lambda: 0).poll(Client(daemon.host))
    assert "x" * 300 + r": \x1bthe cause" in stream.getvalue()
    assert plain or stream.getvalue().count("the cause") == 1
