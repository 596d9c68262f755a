"""Which volumes `--renew-anon-volumes` empties, and when a deployment advises it."""

import pytest

from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.plan.volume_lifecycle.renewal import volumes_to_renew
from tests.plan.harness import spec
from tests.plan.volumes.harness import SharingHarness, stateful
from tests.plan.volumes.image_volumes import NAME, report

CONTENT = {"Type": "volume", "Source": "content", "Target": "/var/www/html/wp-content"}
COMMAND = "swarmpy service restart --renew-anon-volumes db"


def site(image, *mounts, env=()):
    return spec("db", 1, template={"ContainerSpec": {"Image": image, "Mounts": mounts, "Env": env}})


def running(text, path="/var/www/html"):
    cluster = SharingHarness()
    cluster.deploy(text)
    report(cluster, path=path)
    return cluster


def renewed(cluster):
    return {
        mount.target: volume.name for volume, mount in volumes_to_renew(cluster.state, cluster.service("db"))
    }


def test_only_unnamed_volumes_are_renewed():
    found = renewed(running(site("wordpress:6", CONTENT, {"Type": "volume", "Target": "/cache"})))
    assert found.keys() == {"/var/www/html", "/cache"}
    assert found["/var/www/html"] == NAME


@pytest.mark.parametrize(
    ("image", "path"), [("postgres:17", "/pg"), ("minio/minio", "/data"), ("shop_db", "/var/lib/mysql")]
)
def test_database_is_refused_and_gets_no_advice(image, path):
    cluster = running(site(image, env=["WORDPRESS_DB_NAME=blog"]), path)
    with pytest.raises(FailedPrecondition, match="is a database or store"):
        renewed(cluster)
    assert COMMAND not in " ".join(
        cluster.deploy(site(f"{image.partition(':')[0]}:2", env=["WORDPRESS_DB_NAME=blog"]))
    )


def test_service_without_such_a_volume_is_refused():
    cluster = SharingHarness()
    cluster.deploy(stateful())
    with pytest.raises(FailedPrecondition, match="keeps no anonymous volume"):
        renewed(cluster)


@pytest.mark.parametrize(("name", "env"), [("wordpress", []), ("blog_web", ["WORDPRESS_DB_HOST=db"])])
def test_new_image_of_wordpress_advises_it_also_after_a_removal(name, env):
    cluster = running(site(f"{name}:6", CONTENT, env=env))
    assert cluster.deploy(site(f"{name}:6", CONTENT, env=[*env, "A=1"])) == ()
    assert cluster.deploy(site(f"{name}:7", CONTENT, env=env))[0].endswith(COMMAND)
    cluster.submit(c.RemoveService(service=cluster.service("db").id))
    assert cluster.deploy(site(f"{name}:8", CONTENT, env=env))[0].endswith(COMMAND)


def test_it_is_not_advised_where_uploads_would_go_too():
    [warning] = running(site("wordpress:6")).deploy(site("wordpress:7"))
    assert warning.endswith("update it in its dashboard")
