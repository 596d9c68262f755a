"""Demo of a lab cluster: a site on HTTPS, a bad release, a pulled plug, and a bad migration.

python -m swarmpy.lab.demo [--down]      needs root; takes about a minute
"""

import argparse
import json
import os
import shlex
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from swarmpy.lab import interrupts, layout, pebble
from swarmpy.lab import lab as labs
from swarmpy.lab.cluster import use_pebble
from swarmpy.lab.errors import LabError
from swarmpy.lab.layout import CLIENT, Lab
from swarmpy.lab.processes import wait_until

NAME = "demo"
IMAGE, NEW_IMAGE = "registry:5000/web:1", "registry:5000/web:2"
PORT = 8080
SITE = "shop.test"
COMPOSE_FILE = f"""\
services:
  web:
    build: .
    init: true
    x-routes: [{SITE}]
    deploy: {{replicas: 3}}
"""
DOCKERFILE = """\
FROM registry:5000/busybox
COPY index.html /site/
EXPOSE 80
CMD ["httpd", "-f", "-h", "/site"]
"""
ORDERS_FILE = """\
volumes: {data: {}}
services:
  db:
    image: registry:5000/sleeper
    volumes: [data:/data]
"""
MIGRATION = """\
  migrate:
    image: registry:5000/busybox
    command: sed -i s/,.*// /data/orders
    volumes: [data:/data]
    deploy: {mode: replicated-job}
"""
ORDER = "1,Ada Lovelace,teapot"
VISIT_INTERVAL = 0.2
"""Seconds between the requests of the site's visitor."""
_STARTED = time.monotonic()


def main(argv: list[str]) -> int:
    """Run the demo and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m swarmpy.lab.demo", description=__doc__.splitlines()[0])
    parser.add_argument("--down", action="store_true", help="remove the cluster at the end")
    args = parser.parse_args(argv)
    if os.geteuid() != 0:
        print(
            "demo: root is required to create namespaces and network links: sudo make demo", file=sys.stderr
        )
        return 1
    interrupts.install_handlers()
    try:
        _require_no_previous_demo()
        lab = labs.up(NAME, _log, managers=3, workers=0)
    except LabError as error:
        print(f"demo: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return _interrupted()
    try:
        _run_demo(lab)
    except KeyboardInterrupt:
        labs.down(NAME, _log)  # further signals do not interrupt this
        return _interrupted()
    except LabError as error:
        print(
            f"demo: {error}; the lab was kept for debugging, remove it with `{_cleanup_command()}`",
            file=sys.stderr,
        )
        return 1
    if args.down:
        try:
            labs.down_uninterrupted(NAME, _log)
        except KeyboardInterrupt:
            return _interrupted()
    else:
        _print_next_steps(lab)
    return 0


def _require_no_previous_demo() -> None:
    """Raise LabError if an earlier demo's cluster exists, since it may be in use."""
    if layout.lab_dir(NAME).exists():
        raise LabError(
            f"the cluster from an earlier demo still exists; remove it with `{_cleanup_command()}`"
        )


def _interrupted() -> int:
    print("demo: interrupted; the lab was removed", file=sys.stderr)
    return 130


def _run_demo(lab: Lab) -> None:
    project = lab.folder / "shop"
    _deploy_site(lab, project)
    _release_a_typo(lab, project)
    lost, manager = _pull_a_plug(lab)

    _heading("4. What happened, and is all well?")
    _run_and_print(lab, manager, "explain", "--since", "1h")
    _run_and_print(lab, manager, "status", exit_code=1)
    _log(f"plugging {lost} in again")
    labs.start(lab, lab.node(lost), "node")
    _wait_for("all is well", lambda: _run_swarmpy(lab, manager, "status").returncode == 0)
    _run_and_print(lab, manager, "status")

    _undo_a_migration(lab, manager, lab.folder / "orders")

    _heading("6. Docker Swarm's commands work too")
    _run_and_print(lab, manager, "service", "create", "-d", "--name", "web", "-p", f"{PORT}:80", IMAGE)
    _run_and_print(lab, manager, "service", "scale", "-d", "web=3")
    _show_load_balancing(lab, replicas=3)


def _deploy_site(lab: Lab, project: Path) -> None:
    _heading("1. A site on HTTPS, built from source, with a certificate from the lab's test CA")
    project.mkdir()
    (project / "compose.yaml").write_text(COMPOSE_FILE)
    (project / "Dockerfile").write_text(DOCKERFILE)
    (project / "index.html").write_text("Welcome to the shop\n")
    _print_indented(COMPOSE_FILE)
    use_pebble(lab)
    _run_and_print(lab, "m1", "swarm", "update", "--acme-agree")
    _run_and_print(lab, "m1", "address", "add", "--detach", lab.floating_address)
    _run_and_print(lab, "m1", "stack", "deploy", "--build", "--quiet", "shop", folder=project)
    ca = pebble.of_lab(lab)
    _root_certificate(lab).write_text(_curl(lab, "--cacert", str(ca.ca_file), ca.root_url))
    _wait_for("curl accepts the certificate", lambda: bool(_visit(lab)))
    _print_indented(f"https://{SITE}  ->  {_visit(lab)}")


def _release_a_typo(lab: Lab, project: Path) -> None:
    _heading("2. A bad release removes itself: the Dockerfile now has a typo")
    (project / "Dockerfile").write_text(DOCKERFILE.replace('"/site"', '"/stie"'))
    with _visitor(lab) as pages:
        _run_and_print(
            lab, "m1", "stack", "deploy", "--build", "--quiet", "shop", folder=project, exit_code=1
        )
    (project / "Dockerfile").write_text(DOCKERFILE)
    if not all(pages):
        raise LabError("requests failed although no fault was injected: please report this as a bug")


def _pull_a_plug(lab: Lab) -> tuple[str, str]:
    """Kill the node with the floating address. Return its name, and that of another manager."""
    [holder] = (row["Nodes"] for row in _list_rows(lab, "m1", "address", "ls"))
    manager = next(node.name for node in lab.members if node.name != holder)

    def is_replaced() -> bool:
        tasks = _list_rows(lab, manager, "service", "ps", "shop_web", "--filter", "desired-state=running")
        return sum(row["Node"] != holder and row["CurrentState"].startswith("Running") for row in tasks) == 3

    _heading(f"3. Pulling the plug of {holder}, which has the site's address")
    with _visitor(lab):
        labs.kill(lab, lab.node(holder), "node")
        _wait_for("the site answers at the same address", lambda: bool(_visit(lab)))
        _wait_for("all replicas run on the other nodes", is_replaced)
    return holder, manager


def _undo_a_migration(lab: Lab, node: str, project: Path) -> None:
    read = ("exec", "orders_db", "cat", "/data/orders")

    def is_stored(line: str) -> bool:
        return _run_swarmpy(lab, node, *read).stdout.strip() == line

    _heading("5. A bad migration damages data, and one command undoes it")
    project.mkdir()
    (project / "compose.yaml").write_text(ORDERS_FILE)
    _print_indented(ORDERS_FILE)
    _run_and_print(lab, node, "stack", "deploy", "--detach", "orders", folder=project)
    _wait_for("it runs", lambda: _run_swarmpy(lab, node, "exec", "orders_db", "true").returncode == 0)
    _run_and_print(lab, node, "exec", "orders_db", "sh", "-c", f"echo {ORDER} >/data/orders")
    _run_and_print(lab, node, *read)

    _log("the next release adds a job:")
    (project / "compose.yaml").write_text(ORDERS_FILE + MIGRATION)
    _print_indented(MIGRATION)
    _run_and_print(lab, node, "stack", "deploy", "--detach", "orders", folder=project)
    _wait_for("the job has run", lambda: is_stored("1"))
    _run_and_print(lab, node, *read)

    _run_and_print(lab, node, "stack", "rollback", "--data", "--detach", "orders")
    _wait_for("the order is back", lambda: is_stored(ORDER))
    _run_and_print(lab, node, *read)


def _show_load_balancing(lab: Lab, replicas: int) -> None:
    url = f"http://{lab.floating_address}:{PORT}/"
    answers: set[str] = set()

    def all_have_answered() -> bool:
        answers.update(_curl(lab, url).splitlines())
        return len(answers) >= replicas

    _wait_for(f"{replicas} replicas answer through the routing mesh", all_have_answered)
    for answer in sorted(answers):
        _print_indented(f"{url}  ->  {answer}")


@contextmanager
def _visitor(lab: Lab) -> Iterator[list[str]]:
    """Request the site throughout the block. Yield the list of pages, which has "" for each failure."""
    pages: list[str] = []
    done = threading.Event()

    def keep_visiting() -> None:
        while not done.wait(VISIT_INTERVAL):
            pages.append(_visit(lab))

    thread = threading.Thread(target=keep_visiting)
    thread.start()
    try:
        yield pages
    finally:
        done.set()
        thread.join()
    _log(f"meanwhile, {pages.count('')} of a visitor's {len(pages)} requests failed")


def _print_next_steps(lab: Lab) -> None:
    exe = shlex.quote(_executable())
    host = shlex.quote(labs.shell_exports(lab, lab.node("m1"))["SWARMPY_HOST"])
    print(
        f"""
The cluster is still running. Things to try:

  eval $({exe} lab env m1 --name {lab.name})         # connect to manager m1
  {exe} status
  {exe} service scale web=8
  {exe} service update --image {NEW_IMAGE} web
  {exe} lab exec --name {lab.name} {CLIENT} -- busybox wget -qO- http://{lab.floating_address}:{PORT}/
  {exe} explain web
  DOCKER_HOST=$SWARMPY_HOST docker node ls            # the docker CLI works too
  {exe} lab kill m2 --name {lab.name}                # see also: lab start, lab partition, lab heal

To remove the cluster:

  {_cleanup_command()}

To see the cluster in a browser, run this and open the URL that it prints:

  {exe} -H {host} dashboard
"""
    )


# ---------------------------------------------------------------- output


def _log(line: str) -> None:
    print(f"[{time.monotonic() - _STARTED:6.1f}s] {line}", flush=True)


def _heading(text: str) -> None:
    print(f"\n=== {text}\n", flush=True)


def _print_indented(text: str) -> None:
    for line in text.splitlines():
        print(f"          {line}".rstrip(), flush=True)


def _run_and_print(lab: Lab, node: str, *args: str, folder: Path | None = None, exit_code: int = 0) -> None:
    _log(f"{node}$ swarmpy {shlex.join(args)}")
    result = _run_swarmpy(lab, node, *args, folder=folder)
    _print_indented(result.stdout)
    if result.returncode != exit_code:
        raise LabError(f"`swarmpy {shlex.join(args)}` exited with {result.returncode} on {node}")


def _wait_for(description: str, condition: Callable[[], bool]) -> None:
    started = time.monotonic()
    wait_until(condition, 60, f"timed out waiting until {description}")
    _log(f"{description} (after {time.monotonic() - started:.1f} s)")


# ---------------------------------------------------------------- queries


def _executable() -> str:
    """Return "swarmpy", or its full path if it is not on PATH."""
    directory = os.path.dirname(sys.executable)
    return "swarmpy" if directory in os.get_exec_path() else os.path.join(directory, "swarmpy")


def _cleanup_command() -> str:
    """Return the command that removes the demo's cluster."""
    return f"{shlex.quote(_executable())} lab down --name {NAME}"


def _run_swarmpy(
    lab: Lab, node: str, *args: str, folder: Path | None = None
) -> subprocess.CompletedProcess[str]:
    """Run the CLI against a node. Its standard output includes its errors."""
    host = labs.shell_exports(lab, lab.node(node))["SWARMPY_HOST"]
    command = [sys.executable, "-m", "swarmpy", "--host", host, *args]
    try:
        return subprocess.run(
            command,
            cwd=folder,
            check=False,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=120,
        )
    except subprocess.TimeoutExpired as error:
        raise LabError(f"`swarmpy {shlex.join(args)}` timed out after {error.timeout:g} s") from None


def _list_rows(lab: Lab, node: str, *args: str) -> list[dict[str, str]]:
    """Return a list command's rows, or none if the command fails."""
    lines = _run_swarmpy(lab, node, *args, "--format", "json").stdout.splitlines()
    return [json.loads(line) for line in lines if line.startswith("{")]


def _root_certificate(lab: Lab) -> Path:
    return lab.folder / "issuing-root.pem"


def _visit(lab: Lab) -> str:
    """Return the site's page from the floating address, or "" on failure."""
    trust = ["--cacert", str(_root_certificate(lab))]
    return _curl(lab, *trust, "--connect-to", f"::{lab.floating_address}:", f"https://{SITE}")


def _curl(lab: Lab, *args: str) -> str:
    """Run curl on the external client, and return the body, or "" on failure."""
    command = ["curl", "--silent", "--fail", "--noproxy", "*", "--max-time", "5", *args]
    return labs.run_on_node(lab, CLIENT, command).stdout.strip()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
