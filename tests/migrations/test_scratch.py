"""What 0.9.0 took for scratch by a name becomes a choice, which reaches the log when the gate opens."""

import pytest
from msgspec.structs import replace

from swarmpy.migrations.state import advance, convert, readable_by_previous
from swarmpy.model.choices import SCRATCH
from swarmpy.model.lifecycle import Role
from swarmpy.plan import levels
from swarmpy.plan.audit import describe_plan
from swarmpy.plan.cluster import upgrade
from swarmpy.plan.lookup.choices import values
from swarmpy.state.changes import Batch, Put
from tests.plan.harness import make_node, spec
from tests.plan.volumes.harness import START_FIRST, SharingHarness, stateful
from tests.plan.volumes.image_volumes import report


def of_previous_release(text, *, has_image_volume=False):
    cluster = SharingHarness()
    cluster.deploy(text)
    if has_image_volume:
        report(cluster)
    cluster.put(Put(replace(cluster.state.cluster, feature_level=levels.PREVIOUS_LEVEL)))
    return cluster.state


def mounting(source, target, image="app:1"):
    kind = "bind" if source.startswith("/") else "volume"
    return stateful(image=image, mounts=[{"Type": kind, "Source": source, "Target": target}])


def redis(*arguments, replicas=1, **options):
    return spec(
        "db", replicas, template={"ContainerSpec": {"Image": "redis:7", "Args": arguments}}, **options
    )


@pytest.mark.parametrize(
    ("text", "has_image_volume", "expected"),
    [
        (redis(), True, ("/data",)),
        (redis(), False, ()),
        (redis(**START_FIRST), False, ("/data",)),
        (redis(replicas=2), False, ("/data",)),
        (redis("--appendonly", "yes"), True, ()),
        (spec("db"), True, ()),
        (mounting("queue", "/data", "redis:7"), False, ()),
        (mounting("site_logs", "/app/logs/"), False, ("/app/logs",)),
        (mounting("/srv/site/logs", "/app/log"), False, ("/app/log",)),
        (mounting("/srv/site/logs", "/var/log/logs"), False, ()),
        (mounting("/srv/site/data", "/app/logs"), False, ()),
        (mounting("/srv/site/logs", "/kafka/logs", "bitnami/kafka"), False, ()),
        (mounting("/usr/share/fonts", "/fonts"), False, ("/fonts",)),
        (mounting("/etc/ssl/certs", "/certs"), False, ()),
    ],
)
def test_what_becomes_a_choice(text, has_image_volume, expected):
    state = convert(of_previous_release(text, has_image_volume=has_image_volume)).state
    assert values(state, SCRATCH, "db") == expected
    assert convert(state).state == state


def test_the_log_gets_the_choices_only_with_the_entry_that_opens_the_gate():
    converted = convert(of_previous_release(redis(), has_image_volume=True))
    assert not any(change.key[0] == "choice" for change in converted.changes)
    assert not readable_by_previous(converted.state).choices.rows

    def commit(changes):
        stored = converted.stored
        return advance(
            converted, Batch(based_on=stored.version, at=stored.at, changes=changes), stored.version + 1
        )[0]

    level = levels.FEATURE_LEVEL
    nodes = [make_node(name, role=Role.MANAGER, feature_level=level) for name in ("w1", "w2", "w3")]
    converted = commit((*converted.changes, *map(Put, nodes)))
    converted = commit(tuple(map(Put, nodes)))
    assert (values(converted.state, SCRATCH, "db"), converted.stored.choices.rows) == (("/data",), {})

    opening = upgrade.plan(converted.state.at, converted.state).changes
    assert describe_plan(converted.state, opening)[0].fields["added"] == "scratch=/data"
    converted = commit(opening)
    assert levels.gate_is_open(converted.stored)
    assert values(converted.stored, SCRATCH, "db") == ("/data",)
