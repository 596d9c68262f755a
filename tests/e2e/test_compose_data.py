"""Volumes do on real Engines what a Compose project expects of them, for a deployer with default settings."""

import re
import shlex

import pytest

from tests.e2e.cluster import wait_until
from tests.e2e.deployer import Deployer, is_on
from tests.e2e.private_labs import new_lab
from tests.e2e.route_requests import get, wait_served
from tests.e2e.stacks import BUSYBOX, nodes_of

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(900)]

IDLE = {"command": ["sleep", "9999"], "stop_signal": "SIGKILL"}
QUICK = {"update_config": {"monitor": "1s"}, "rollback_config": {"monitor": "1s"}}
START_FIRST = {"update_config": {"monitor": "1s", "order": "start-first", "failure_action": "rollback"}}


@pytest.fixture(scope="module")
def lab():
    with new_lab("compose-data", workers=1) as cluster:
        for node in ("m1", "w1"):  # each gets its own
            cluster.exec_on(node, "mount", "-t", "tmpfs", "tmpfs", "/srv")
        yield cluster


@pytest.fixture
def user(lab, tmp_path, request):
    user = Deployer(
        lab,
        tmp_path,
        request.node.name.split("_")[1],
        "bind=/srv/site/logs",
        "bind=/srv/uploads",
        "host=private.test",
        "volume-driver=local",
        "port=8080",
    )
    yield user
    user.run("stack", "rm", user.stack)


def idle(**keys):
    image = {} if "build" in keys else {"image": BUSYBOX}
    return IDLE | image | {"deploy": QUICK} | keys


def build(user, steps):
    (user.folder / "Dockerfile").write_text(f"FROM {BUSYBOX}\n{steps}\n")


def test_static_files_follow_the_build(user):
    def release(version, code=0, **keys):
        build(
            user,
            f"RUN mkdir /static; cd /static; for f in page logo app{version}.js; do echo {version} >$f; done",
        )
        web = idle(build=".", volumes=["static:/static"], **keys)
        proxy = idle(volumes=["static:/www:ro"])
        return user.deploy({"web": web, "proxy": proxy}, {"static": None}, code=code)

    def served():
        return user.shell("proxy", "cd /www; grep . *").split()

    release(1)
    user.shell("web", "echo mine >/static/logo; echo mine >/static/upload")
    proxy = user.task_ids("proxy")
    said = release(2)
    assert served() == ["app1.js:1", "app2.js:2", "logo:mine", "page:2", "upload:mine"]
    assert "keeps /static/logo, although" in said
    assert "hides" not in said
    user.run("stack", "rollback", "--detach=false", user.stack)
    first = ["app1.js:1", "app2.js:2", "logo:mine", "page:1", "upload:mine"]
    assert served() == first
    assert user.task_ids("proxy") == proxy

    shared = START_FIRST | {"labels": {"io.swarmpy.volume-affinity": "shared"}}
    release(1, deploy=shared)
    good = user.task_ids("web")
    release(3, code=1, deploy=shared, command=["false"])
    wait_until(lambda: set(served()) >= set(first), 30, "the files of the task that still runs return")
    assert user.task_ids("web") == good
    release(4, deploy=shared)
    assert set(served()) >= {"app1.js:1", "app4.js:4", "logo:mine", "page:4", "upload:mine"}


def test_seeded_files_stay_when_the_build_leaves_them_out(user):
    (user.folder / "media").mkdir()
    (user.folder / "media/old").write_text("old")
    build(user, "COPY . /app")
    stack = {"web": idle(build=".", volumes=["media:/app/media"])}, {"media": None}
    user.deploy(*stack)
    before = user.task_ids("web")
    user.shell("web", "echo new >/app/media/new")
    (user.folder / ".dockerignore").write_text("media")
    user.deploy(*stack)
    assert user.task_ids("web") != before
    assert user.shell("web", "ls /app/media").split() == ["new", "old"]


def test_bound_folder_is_one_for_all_replicas_also_on_the_manager(user):
    for node in ("m1", "w1"):
        user.cluster.exec_on(node, "mkdir", "/srv/uploads")
    for count in (2, 3):
        user.deploy({"web": idle(volumes=["/srv/uploads:/uploads"], scale=count)})
        user.shell("web.1", f"echo {count} >/uploads/file")
        assert nodes_of(user.cluster, "bound_web") == {"m1"}
        assert user.shell(f"web.{count}", "cat /uploads/file") == str(count)


def test_private_file_in_a_sent_folder_is_hidden(user):
    (site := user.folder / "site").mkdir()
    (site / "index.html").write_text("hi\n")
    (site / "live").write_text("PASSWORD=secret\n")
    web = idle(command="httpd -f -p 8000 -h /www", env_file="site/live", volumes=["./site:/www:ro"])
    said = user.deploy({"web": web | {"x-routes": ["private.test,port=8000,tls=off"]}})
    assert "'swarmpy set private_web public-file=live'" in said

    def status():
        return get(user.cluster, "m1", "/live", host="private.test")[-3:]

    wait_served(user.cluster, "m1", host="private.test")
    assert status() == "404"
    user.run("set", "private_web", "public-file=live")
    wait_until(lambda: status() == "200", 30, "the choice allows it")


def test_mounted_project_is_not_served_on_a_port_until_that_is_allowed(user):
    for name in ("index.html", ".env", ".git/config", "api/prod.env"):
        (user.folder / name).parent.mkdir(exist_ok=True)
        (user.folder / name).write_text("A=1\n")
    user.cluster.swarmpy("grant", "add", "mounted", f"bind={user.folder}")
    web = idle(command="httpd -f -p 8000 -h /app", volumes=[".:/app"])
    said = user.deploy({"web": web | {"ports": ["8080:8000"]}}, code=1)
    assert "mounted_web" not in user.run("service", "ls")
    [command] = re.findall("'swarmpy (set .*?)'", said)
    user.run(*shlex.split(command))
    assert "private files" not in user.deploy({"web": web | {"ports": ["8080:8000"]}})
    wait_served(user.cluster, "m1", port=8080)


def test_advice_of_a_drain_moves_a_bound_folder_with_every_row(user, lab):
    def rows(node):
        return lab.exec_on(node, "cat", "/srv/rows/all").stdout.splitlines()

    lab.swarmpy("grant", "add", "advice", "bind=/srv/rows")
    build(user, "VOLUME /state")
    script = "while :; do echo $(cat /rows/all | wc -l) >>/rows/all; sleep 0.1; done"
    services = {
        "db": idle(build=".", volumes=["/srv/rows:/rows"], command=["sh", "-c", script.replace("$", "$$")])
    }
    user.deploy(services)
    user.shell("db", "echo kept >/state/row")
    said = lab.swarmpy("node", "update", "--availability", "drain", "m1").stderr
    try:
        stop, start = re.findall("'swarmpy (service (?:scale|update) .*?)'", said)
        user.run(*shlex.split(stop))
        wait_until(lambda: not lab.container_ids("advice_db", "m1"), 60, "it has stopped")
        copied = rows("m1")
        lab.exec_on("w1", "sh", "-c", 'mkdir /srv/rows; printf "%s\\n" "$@" >/srv/rows/all', "sh", *copied)
        user.run(*shlex.split(start.replace("NODE", "w1")))
        assert is_on(lab, "advice_db", "w1")
    finally:
        lab.swarmpy("node", "update", "--availability", "active", "m1")
    user.deploy(services)
    assert is_on(lab, "advice_db", "w1")
    moved = rows("w1")
    assert (rows("m1"), len(moved) > len(copied) > 0) == (copied, True)
    assert moved == [str(number) for number in range(len(moved))]
    assert user.shell("db", "cat /state/row") == "kept"


@pytest.mark.restic
def test_canary_gets_a_new_image_volume_and_the_slots_keep_theirs(user, lab):
    def release(version):
        build(user, f"RUN mkdir /www; echo {version} >/www/index.html\nVOLUME /data")
        deploy = QUICK | {"replicas": 2, "labels": {"io.swarmpy.canary": "50%"}}
        web = idle(build=".", command="httpd -f -p 8000 -h /www", deploy=deploy)
        user.deploy({"web": web | {"x-routes": ["canary.test,port=8000,tls=off"]}})

    def in_each(script):
        containers = ((node, one) for node in ("m1", "w1") for one in lab.container_ids("canary_web", node))
        results = (
            lab.engine("exec", one, "sh", "-c", script, node=node, check=False) for node, one in containers
        )
        return sorted(done.stdout.strip() for done in results if not done.returncode)

    def content():
        wait_until(lambda: not lab.stopping_count("canary_web"), 60, "the old tasks have stopped")
        return in_each("echo $(cat /www/index.html /data/*)")

    def snapshot():
        done = lab.swarmpy("snapshot", "create", "--stack", "canary", check=False, seconds=120)
        return done.stdout + done.stderr

    lab.swarmpy("grant", "add", "canary", "host=canary.test")
    release(1)
    for slot in (1, 2):
        user.shell(f"web.{slot}", f"echo row{slot} >/data/row")
    listing = ("volume", "ls", "--format", "{{.Users}}")
    wait_until(lambda: user.run(*listing).split().count("canary_web") == 2, 150, "both are kept")
    release(2)
    assert set(content()) == {"1 row1", "1 row2", "2"}
    in_each("test -e /data/row || echo new >/data/row")
    wait_until(lambda: "no slot keeps it yet" in snapshot(), 60, "a snapshot names the canary's volume")
    user.run("service", "abort", "canary_web")
    assert content() == ["1 row1", "1 row2"]
    release(3)
    user.run("service", "promote", "canary_web")
    lab.wait_running("canary_web", 2, seconds=90)
    wait_until(lambda: content() == ["3 row1", "3 row2"], 60, "each slot runs the new image on its own rows")
    assert "complete: 2 volumes" in snapshot()


@pytest.mark.restic
def test_slots_have_their_image_volumes_in_a_snapshot(user):
    build(user, "VOLUME /data")
    user.deploy({"app": idle(build=".", scale=2)})
    for slot in (1, 2):
        user.shell(f"app.{slot}", f"echo {slot} >/data/row")
    listing = ("volume", "ls", "--format", "{{.Users}}")
    wait_until(lambda: user.run(*listing).split().count("slots_app") == 2, 30, "both are kept")
    assert "complete: 2 volumes" in user.run("snapshot", "create", "--stack", "slots")


def test_cloud_whose_only_port_looks_like_a_databases_stops_until_that_is_opened(user):
    web = idle(
        command=["sh", "-c", "echo hi >/tmp/index.html; httpd -f -p 9200 -h /tmp"], ports=["9200:9200"]
    )
    assert "'swarmpy grant add cloud port=9200'" in user.deploy({"web": web}, code=1)
    user.cluster.swarmpy("grant", "add", "cloud", "port=9200")
    user.deploy({"web": web})
    wait_served(user.cluster, "m1", port=9200)


def test_key_and_data_in_an_image_volume_stay(user):
    def release(version, **deploy):
        build(
            user, f"RUN mkdir /data; echo {version} >/data/code; echo {version} >/data/app.key\nVOLUME /data"
        )
        return user.deploy({"app": idle(build=".", deploy=QUICK | deploy)})

    release(1)
    user.shell("app", "echo encrypted >/data/rows")
    assert "keeps /data/app.key, although" in release(2)
    assert user.shell("app", "cd /data; grep . *").split() == ["app.key:1", "code:2", "rows:encrypted"]
    release(3, **START_FIRST)
    assert user.shell("app", "cd /data; grep . *").split() == ["app.key:1", "code:3", "rows:encrypted"]


def test_replicas_with_a_published_port_share_their_volume(user):
    web = idle(ports=["8080:80"], volumes=["uploads:/uploads"], deploy=QUICK | {"replicas": 2})
    assert "share" in user.deploy({"web": web}, {"uploads": None})
    user.shell("web.1", "echo one >/uploads/file")
    assert user.shell("web.2", "cat /uploads/file") == "one"


def test_renaming_a_service_with_its_volume_is_refused(user):
    user.deploy({"db": idle(volumes=["data:/data"])}, {"data": None})
    user.shell("db", "echo row >/data/rows")
    said = user.deploy({"store": idle(volumes=["rows:/data"])}, {"rows": None}, "--prune", code=1)
    assert "its successor renaming_store would get volume renaming_rows" in said
    hostname = user.shell("db", "hostname")
    user.deploy({"store": idle(volumes=["data:/data"])}, {"data": None}, "--prune")
    assert user.shell("store", "cat /data/rows; hostname").split() == ["row", hostname]


def test_logs_do_not_keep_a_site_on_a_drained_node(user, lab):
    script = "echo started >>/var/log/nginx/access.log && exec sleep 9999"
    site = idle(volumes=["/srv/site/logs:/var/log/nginx"], user="101", command=["sh", "-c", script])
    assert "runs only on" not in user.deploy({"site": site})
    [task] = lab.tasks("logs_site")
    lab.swarmpy("node", "update", "--availability", "drain", "--wait", task["Node"], seconds=90)
    try:
        assert not is_on(lab, "logs_site", task["Node"])
        assert user.shell("site", "cat /var/log/nginx/access.log") == "started"
    finally:
        lab.swarmpy("node", "update", "--availability", "active", task["Node"])


def test_options_of_a_volume_reach_every_node(user, lab):
    def deploy(folder, code=0, command=IDLE["command"], **deploy):
        # With a server's address, the folder stands for a share, which the lab's kernel cannot serve.
        share = {"type": "none", "o": "bind,addr=127.0.0.1", "device": f"/srv/{folder}"}
        app = idle(volumes=["files:/files"], command=command, deploy=QUICK | {"replicas": 2} | deploy)
        return user.deploy({"app": app}, {"files": {"driver_opts": share}}, code=code)

    def mounted():
        return [user.shell(f"app.{slot}", "cat /files/name") for slot in (1, 2)]

    for node in ("m1", "w1"):
        lab.exec_on(node, "sh", "-c", "for f in old new; do mkdir -p /srv/$f; echo $f >/srv/$f/name; done")
    deploy("old")
    assert {task["Node"] for task in lab.tasks("options_app")} == {"m1", "w1"}
    tasks = user.task_ids("app")
    assert "start-first keeps the old task running" in deploy("new", code=1, **START_FIRST)
    assert user.task_ids("app") == tasks
    assert "with its new options" in deploy("new")
    assert mounted() == ["new", "new"]
    assert "already exists" not in deploy("new")
    user.run("service", "rollback", "options_app")
    assert mounted() == ["old", "old"]
    deploy("new", code=1, command=["false"], update_config={"monitor": "5s", "failure_action": "rollback"})
    lab.wait_running("options_app", 2, seconds=60)
    assert mounted() == ["old", "old"]
    for node in ("m1", "w1"):
        assert lab.exec_on(node, "cat", "/srv/old/name", "/srv/new/name").stdout == "old\nnew\n"


def test_folder_of_a_bound_volume_changes_with_start_first(user, lab):
    def deploy(folder):
        bound = {"type": "none", "o": "bind", "device": f"/srv/bound-{folder}"}
        return user.deploy(
            {"app": idle(volumes=["files:/files"], deploy=START_FIRST)}, {"files": {"driver_opts": bound}}
        )

    for node in ("m1", "w1"):
        lab.exec_on(node, "mkdir", "-p", "/srv/bound-old", "/srv/bound-new")
    deploy("old")
    user.shell("app", "echo old >/files/name")
    deploy("new")
    assert user.shell("app", "ls /files") == ""
    user.run("stack", "rollback", "--detach=false", user.stack)
    assert user.shell("app", "cat /files/name") == "old"
    plain = user.deploy({"app": idle(volumes=["files:/files"])}, {"files": {}}, code=1)
    assert "keep its definition" in plain
