"""The generator covers the table of Compose keys, and a seed always gives the same project."""

import subprocess
import sys

import pytest

from swarmpy.compose.keys import TABLE
from tests import conventions, docker_compose
from tests.oracle import projects

NAMED = ("services", "networks", "volumes", "secrets", "configs")
NAMED += ("services.networks", "services.depends_on", "services.ulimits")
"""The sections whose entries have names that the file chooses."""
EXCUSES = [
    ("Swarm's meaning applies", "services.deploy", "mode endpoint_mode placement restart_policy"),
    ("Swarm's meaning applies", "services.deploy", "update_config rollback_config resources.reservations"),
    ("the classic builder lacks it", "services.build", "dockerfile_inline platforms secrets ssh"),
    ("the classic builder lacks it", "services.build", "additional_contexts entitlements cache_to"),
    ("the image does not show it", "services.build", "tags pull network extra_hosts shm_size ulimits"),
    ("the image does not show it", "services.build", "cache_from no_cache no_cache_filter"),
    ("a lab has no GPU", "services", "gpus"),
    ("someone else creates the object", "", "networks.external volumes.external"),
    ("Compose refuses it", "", "secrets.external configs.external"),
    ("Compose refuses it", "", "secrets.template_driver configs.template_driver"),
    ("a bridge and an overlay have other options", "", "networks.driver_opts services.networks.driver_opts"),
    ("IPv6 is experimental in this Engine", "", "networks.enable_ipv6 services.networks.ipv6_address"),
    ("it only keeps addresses free", "networks.ipam.config", "aux_addresses"),
    ("Compose 5.5 does not know it", "services.networks", "use_service_name_alias"),
]
"""The applied keys that no project has, each with its own keys: the reason, a section, and keys in it."""


def paths(section, value):
    """Yield the table's path of each key in a section's value."""
    if isinstance(value, dict) and section in NAMED:
        value = list(value.values())
    for entry in value if isinstance(value, list) else [value]:
        if not isinstance(entry, dict):
            continue
        for key, inner in entry.items():
            path = f"{section}.{key}".lstrip(".")
            yield path
            if path in TABLE:
                yield from paths(path, inner)


@pytest.mark.slow
def test_every_applied_key_is_generated_or_excused():
    applied = {
        f"{section}.{name}".lstrip(".")
        for section, keys in TABLE.items()
        for name, key in keys.items()
        if key.state == "applied"
    }
    documents = (one for seed in range(200) for one in projects.generate(seed).documents.values())
    generated = {path for document in documents for path in paths("", document)}
    excused = {f"{section}.{key}".lstrip(".") for _, section, keys in EXCUSES for key in keys.split()}
    assert excused - applied == set()
    assert excused & generated == set()
    missing = [
        path for path in applied - generated if not any(f"{path}.".startswith(f"{key}.") for key in excused)
    ]
    assert sorted(missing) == []


@pytest.mark.slow
@pytest.mark.compose
def test_compose_accepts_the_projects(tmp_path):
    for seed in range(100, 125):
        project = projects.generate(seed)
        folder = tmp_path / project.name
        project.write(folder)
        files = [f"--file={name}" for name in project.selected]
        command = [docker_compose.PROGRAM, "-p", project.name, *files, "config", "-q"]
        variables = {"PWD": str(folder), "DOCKER_HOST": f"unix://{tmp_path}/no-engine.sock"}
        done = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"seed {seed}: {done.stderr}"


def test_a_seed_gives_the_same_project_in_another_process():
    command = [sys.executable, "-m", "tests.oracle", "--show", "7", "11"]
    shown = subprocess.check_output(command, cwd=conventions.ROOT, text=True, env={"PYTHONHASHSEED": "9"})
    first, second = (projects.generate(seed).files()["compose.yaml"] for seed in (7, 11))
    assert first != second
    assert first in shown
    assert second in shown


def test_the_oracle_uses_nothing_of_the_loader_but_its_table_of_keys():
    for path in conventions.sources("tests/oracle"):
        imports = [
            line.split()[1] for line in path.read_text().splitlines() if line.startswith("from swarmpy.")
        ]
        assert [
            name for name in imports if not name.startswith(("swarmpy.lab", "swarmpy.compose.keys"))
        ] == []
