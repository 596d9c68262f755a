"""IDs, task state transitions, specs and the codec."""

import json
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model import codec, ids, lifecycle
from swarmpy.model.errors import ClusterError, InvalidArgument, error_from_name
from swarmpy.model.lifecycle import DESIRED_STATES, TERMINAL, TRANSITIONS, TaskState, is_valid_transition
from swarmpy.model.objects import KINDS, Cluster, Node, Service, Task, TaskStatus, kind_of
from swarmpy.model.specs import compact_json, node_view, service_view, swarm_view, template_view

is_id = re.compile("[0-9a-z]{25}").fullmatch


@given(st.binary(min_size=17, max_size=17))
def test_ids_have_docker_format(entropy):
    made = ids.random_id(lambda count: entropy[:count])
    assert is_id(made)
    assert len(made) == 25


@given(st.lists(st.one_of(st.text(), st.integers()), min_size=1))
def test_derived_ids_are_valid_and_deterministic(parts):
    assert ids.derive_id(*parts) == ids.derive_id(*parts)
    assert is_id(ids.derive_id(*parts))


@given(st.integers(0, 50), st.lists(st.one_of(st.text(), st.integers()), min_size=1))
def test_derive_ids_returns_distinct_ids(count, parts):
    made = ids.derive_ids(count, *parts)
    assert all(map(is_id, made))
    assert len(set(made)) == count
    assert made == ids.derive_ids(50, *parts)[:count]


@given(st.integers(0, 1 << 130))
def test_base36_round_trips(number):
    assert int(ids.base36(number), 36) == number


def test_observed_states_only_increase():
    for state, following in TRANSITIONS.items():
        assert all(later > state for later in following)
    assert set(TRANSITIONS) == set(TaskState)
    assert all(not TRANSITIONS[state] for state in TERMINAL)
    assert list(DESIRED_STATES) == sorted(DESIRED_STATES)
    assert is_valid_transition(TaskState.RUNNING, TaskState.RUNNING)
    assert not is_valid_transition(TaskState.RUNNING, TaskState.STARTING)
    assert is_valid_transition(TaskState.ASSIGNED, TaskState.RUNNING)


def test_terminal_states_are_reachable_from_earlier_states():
    for state in (TaskState.ASSIGNED, TaskState.PREPARING, TaskState.RUNNING):
        assert TRANSITIONS[state] >= TERMINAL


def test_api_names():
    assert lifecycle.STATE_BY_NAME["running"] is TaskState.RUNNING
    assert [item.api_name for item in lifecycle.NodeState] == ["unknown", "ready", "disconnected", "down"]


@pytest.mark.parametrize("item", [
    Cluster(id="c"), Node(id="n"), Service(id="s", name="web", spec="{}"),
    Task(id="t", service_id="s", service_name="web", status=TaskStatus(state=TaskState.RUNNING)),
])  # fmt: skip
def test_objects_round_trip(item):
    assert codec.decode(type(item), codec.encode(item)) == item
    assert KINDS[kind_of(item)] is type(item)


def test_codec_error_includes_path():
    with pytest.raises(codec.CodecError, match=r"\$.slot"):
        codec.decode(
            Task,
            codec.encode({"type": "task", "id": "t", "service_id": "s", "service_name": "w", "slot": "x"}),
        )


def test_defaults_match_swarm():
    spec = service_view('{"Name":"web"}')
    assert (spec.replicas, spec.is_global) == (1, False)
    assert (spec.update.parallelism, spec.update.order, spec.update.failure_action) == (
        1,
        "stop-first",
        "pause",
    )
    present = service_view('{"UpdateConfig":{}}')
    assert present.update.parallelism == 0
    assert present.update.monitor == 5 * 10**9
    restart = spec.task_template.restart_policy
    assert (restart.condition, restart.delay, restart.max_attempts) == ("any", 5 * 10**9, 0)
    assert spec.task_template.container.grace_seconds == 10
    cluster = swarm_view("{}")
    assert (cluster.history_limit, cluster.heartbeat_seconds) == (5, 5.0)
    assert swarm_view('{"Orchestration":{"TaskHistoryRetentionLimit":0}}').history_limit == 0
    assert node_view("{}").availability == "active"


def test_nulls_and_unknown_fields_are_ignored():
    text = '{"Name":"web","UpdateConfig":null,"New":{"a":1},"TaskTemplate":{"ContainerSpec":{"Image":"a","Env":null}}}'
    assert service_view(text).task_template.container.image == "a"


@pytest.mark.parametrize(
    ("text", "path"),
    [
        ('{"Name":1}', r"\$.Name"),
        ('{"Mode":{"Replicated":{"Replicas":"3"}}}', r"\$.Mode.Replicated.Replicas"),
        ('{"TaskTemplate":{"ContainerSpec":{"Mounts":[{"ReadOnly":"yes"}]}}}', r"Mounts\[0\].ReadOnly"),
        ("{", "not valid JSON"),
    ],
)
def test_wrong_type_error_includes_path(text, path):
    with pytest.raises(InvalidArgument, match=path):
        service_view(text)


def test_field_names_match_docker():
    view = template_view(json.dumps({
        "Resources": {"Reservations": {"NanoCPUs": 1, "MemoryBytes": 2}}, "LogDriver": {"Name": "x"},
        "Placement": {"Platforms": [{"OS": "linux"}]}, "ContainerSpec": {"TTY": True, "DNSConfig": {"Search": ["a"]}},
    }))  # fmt: skip
    asked = view.resources.reservations
    assert (asked.nano_cpus, asked.memory_bytes, view.log_driver.name) == (1, 2, "x")
    assert (view.placement.platforms[0].os, view.container.tty, view.container.dns_config.search) == (
        "linux", True, ("a",),
    )  # fmt: skip


def test_compact_json_preserves_order_and_unicode():
    assert compact_json({"b": 1, "a": "é"}) == '{"b":1,"a":"é"}'


def test_errors_round_trip_by_name():
    for kind in ClusterError.__subclasses__():
        again = error_from_name(kind.__name__, "why")
        assert type(again) is kind
        assert again.message == "why"


@pytest.mark.parametrize(("path", "value"), [
    (("RestartPolicy", "Delay"), 2**63), (("RestartPolicy", "MaxAttempts"), 2**64),
    (("RestartPolicy", "Window"), -(2**63) - 1), (("ForceUpdate",), -1), (("Placement", "MaxReplicas"), 10**400),
    (("ContainerSpec", "StopGracePeriod"), 2**63), (("Resources", "Limits", "NanoCPUs"), 2**63),
    (("Resources", "Reservations", "MemoryBytes"), 2**64 - 1), (("Unknown", "Number"), 2**64),
])  # fmt: skip
def test_numbers_outside_go_range_are_rejected(path, value):
    """Storing such a number would break every `docker service ls`."""
    template = {"ContainerSpec": {"Image": "app:1"}}
    part = template
    for key in path[:-1]:
        part = part.setdefault(key, {})
    part[path[-1]] = value
    with pytest.raises(InvalidArgument, match=r"Expected `int`|does not fit in 64 bits"):
        service_view(json.dumps({"Name": "web", "TaskTemplate": template}))
