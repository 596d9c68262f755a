"""The git program in its sandbox, registries, and the Engine's builder."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

    from swarmpy.adapters.docker import DockerEngine
    from swarmpy.features.git.port import GitPorts, RecordBuild


def make_ports(engine: DockerEngine, engine_url: str, state_dir: Path, record_build: RecordBuild) -> GitPorts:
    """Import and create the adapters."""
    from swarmpy.features.git.adapter.builder import EngineBuilder
    from swarmpy.features.git.adapter.registries import EngineRegistries
    from swarmpy.features.git.adapter.repositories import GitRepositories
    from swarmpy.features.git.adapter.wording import phrases_with
    from swarmpy.features.git.port import GitPorts

    builder = EngineBuilder(engine, engine_url, state_dir, record_build)
    return GitPorts(GitRepositories(), EngineRegistries(engine.client), builder, phrases_with)
