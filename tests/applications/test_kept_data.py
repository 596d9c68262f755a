"""RabbitMQ keeps its queues, and WordPress can be updated, for a deployer with default settings."""

import re
import shlex

import pytest
import yaml

from tests.applications import wordpress
from tests.applications.rabbitmq import RABBITMQ
from tests.e2e.cluster import wait_until
from tests.e2e.deployer import Deployer, is_on
from tests.e2e.private_labs import new_lab
from tests.e2e.stacks import BUSYBOX

pytestmark = [
    pytest.mark.lab,
    pytest.mark.full,
    pytest.mark.restic,
    pytest.mark.applications,
    pytest.mark.timeout(1200),
]

DECLARE = (
    'rabbit_amqqueue:declare(rabbit_misc:r(<<"/">>, queue, <<"%s">>), true, false, [], none, <<"test">>).'
)


def test_rabbitmq_keeps_its_queues(tmp_path):
    with new_lab("rabbitmq", workers=1) as cluster:
        wordpress.provide_images(cluster, (RABBITMQ,))
        user = Deployer(cluster, tmp_path, "shop")
        services = {
            "mq": {"image": RABBITMQ.reference, "volumes": ["mq:/var/lib/rabbitmq"]},
            "client": {"image": BUSYBOX, "command": ["sleep", "9999"], "stop_signal": "SIGKILL"},
        }

        def control(*words, service="shop_mq"):
            def listens():
                return ":5672 " in cluster.swarmpy("exec", service, "netstat", "-ltn", check=False).stdout

            wait_until(listens, 120, "RabbitMQ listens")
            return cluster.swarmpy("exec", service, "rabbitmqctl", "-s", *words, seconds=90).stdout.split()

        def queues(service="shop_mq"):
            return sorted(control("list_queues", "name", service=service))

        user.deploy(services, {"mq": None})
        control("eval", DECLARE % "orders")
        hostname = user.shell("mq", "hostname")
        [first] = cluster.tasks("shop_mq")
        cluster.swarmpy("snapshot", "create", "--quiet", seconds=120)
        snapshot = cluster.swarmpy("snapshot", "ls", "--format={{.ID}}").stdout.split()[-1][:12]
        control("eval", DECLARE % "mails")

        user.run("stack", "rm", "--detach=false", "shop")
        cluster.swarmpy("volume", "move", "shop_mq", "--to", "w1" if first["Node"] == "m1" else "m1")
        user.deploy(services, {"mq": None})
        assert not is_on(cluster, "shop_mq", first["Node"])
        assert queues() == ["mails", "orders"]
        assert user.shell("client", f"nslookup {hostname} | grep -c ^Name") != "0"

        [second] = cluster.tasks("shop_mq")
        cluster.engine("kill", *cluster.container_ids("shop_mq", second["Node"]), node=second["Node"])
        wait_until(lambda: user.task_ids("mq") - {second["ID"]}, 90, "it restarts")
        assert queues() == ["mails", "orders"]

        # For a service with another name, only the restored volume knows the hostname.
        user.run(
            "snapshot", "restore", "--at", snapshot, "--as", "shop_copy", "--from", first["Node"], "shop_mq"
        )
        services["broker"] = services.pop("mq") | {"volumes": ["copy:/var/lib/rabbitmq"]}
        user.run("service", "rm", "shop_mq")
        user.deploy(services, {"copy": None})
        assert user.shell("broker", "hostname") == hostname
        assert queues("shop_broker") == ["orders"]


def test_new_wordpress_takes_effect_with_the_printed_command(tmp_path):
    with new_lab("renewal", workers=0) as cluster:
        wordpress.provide_images(cluster)
        newer = "registry:5000/library/wordpress:6.1.99"
        (tmp_path / "Dockerfile").write_text(
            f"FROM {wordpress.WORDPRESS.reference}\n"
            "RUN echo '$wp_version = \"6.1.99\";' >>/usr/src/wordpress/wp-includes/version.php\n"
        )
        cluster.engine("build", "-q", "-t", newer, str(tmp_path), node="m1", seconds=120)
        cluster.engine("push", "-q", newer, node="m1", seconds=120)
        user = Deployer(cluster, tmp_path, "blog", "port=8080")
        site = wordpress.Site(cluster, "blog")
        project = yaml.safe_load(wordpress.COMPOSE_FILE.read_text().replace("${DB_PASSWORD}", "secret"))
        services, volumes = project["services"], project["volumes"]
        services["wordpress"]["volumes"] = ["html:/var/www/html/wp-content"]

        def is_new():
            site.wait_for_title("Mine")
            assert site.get("/wp-content/upload.txt") == "picture\n"
            return "WordPress 6.1.99" in site.get()

        user.deploy(services, volumes)
        site.install("Mine")
        user.shell("wordpress", "echo picture >wp-content/upload.txt")
        services["wordpress"]["image"] = "wordpress:6.1.99"
        [command] = set(re.findall(r"swarmpy (service restart .*)", user.deploy(services, volumes)))
        assert not is_new()
        [way_back] = re.findall(r"swarmpy (snapshot restore .*)", user.run(*shlex.split(command)))
        assert cluster.tasks("blog_wordpress"), "the command has waited for the new task"
        assert is_new()
        user.run(*shlex.split(way_back))
        assert not is_new()

        tasks = user.task_ids("db")
        assert "is a database" in user.run("service", "restart", "-V", "blog_db", code=1)
        assert user.task_ids("db") == tasks
        (elsewhere := tmp_path / "other").mkdir()
        Deployer(cluster, elsewhere, "other").run(*shlex.split(command), code=1)
        assert not is_new()
