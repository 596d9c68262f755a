"""The git program in its sandbox, registries, and the Engine's builder."""

lazy from pathlib import Path

lazy from swarmpy.adapters.docker import DockerEngine
lazy from swarmpy.features.git.adapter.builder import EngineBuilder
lazy from swarmpy.features.git.adapter.registries import EngineRegistries
lazy from swarmpy.features.git.adapter.repositories import GitRepositories
lazy from swarmpy.features.git.adapter.wording import phrases_with
lazy from swarmpy.features.git.port import GitPorts, RecordBuild


def make_ports(engine: DockerEngine, engine_url: str, state_dir: Path, record_build: RecordBuild) -> GitPorts:
    """Import and create the adapters."""
    builder = EngineBuilder(engine, engine_url, state_dir, record_build)
    return GitPorts(GitRepositories(), EngineRegistries(engine.client), builder, phrases_with)
