"""The fixture that configures a lab's snapshot repository."""

import pytest


@pytest.fixture
def configure(cluster, tmp_path):
    def run(repository, *flags, check=True):
        env = "".join(f"export {name}='{value}'\n" for name, value in repository.env.items())
        files = {
            "password-file": repository.password + "\n", "env-file": env, "ssh-key": repository.ssh_key,
            "known-hosts": repository.known_hosts,
        }  # fmt: skip
        for flag, text in files.items():
            (tmp_path / flag).write_text(text)
        given = [f"--{flag}={tmp_path / flag}" for flag, text in files.items() if text]
        arguments = ("--repo", repository.location, "--schedule", "none", *given, *flags)
        return cluster.swarmpy("snapshot", "configure", *arguments, check=check, seconds=200)

    yield run
    cluster.swarmpy("snapshot", "configure", "--disable", seconds=200)
