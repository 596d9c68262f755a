"""Followed stacks and their builds."""

from typing import Literal

from swarmpy.model.codec import StrictStruct
from swarmpy.model.objects.base import Object


class GitRepository(StrictStruct, frozen=True, kw_only=True):
    """A git repository and how to log in to it. The keys are in OpenSSH's formats."""

    url: str
    token: str = ""
    private_key: str = ""
    public_key: str = ""
    host_key: str = ""

    def __repr__(self) -> str:
        return f"GitRepository(url={self.url!r})"


class BuildLimits(StrictStruct, frozen=True, kw_only=True):
    """What the builds of one commit may use. `size` limits each image, and what its build writes."""

    timeout: int = 1800 * 10**9
    nano_cpus: int = 2 * 10**9
    memory: int = 2 << 30
    size: int = 10 << 30


class EnvSettings(StrictStruct, frozen=True, kw_only=True):
    """How the stored variables of a stack, or of its previews, are combined with the env files of
    a commit.
    """

    files: dict[str, dict[str, str]] = {}
    """By path in the repository, the variables that override an env file, or replace it if it is missing."""
    reads_dotenv: bool | None = None
    """Whether the committed `.env` is used for interpolation. None means that it is used only while no
    variables are stored.
    """
    confirmed: tuple[str, ...] = ()
    """The variables that override `env_file: .env` even if that changes a running service."""
    removed: tuple[str, ...] = ()
    """The variables that an admin has removed by name, so that a deployment may do without them."""
    secret_files: dict[str, bytes] = {}
    """By path in the repository, the content that takes the place of a secret's or config's `file`."""

    def __repr__(self) -> str:
        return f"EnvSettings(files={list(self.files)!r})"


class FollowSettings(StrictStruct, frozen=True, kw_only=True):
    """The options of `stack follow`. `previews` is a pattern for branches, and `interval` is in ns."""

    branch: str = ""
    files: tuple[str, ...] = ()
    variables: dict[str, str] = {}
    logins: dict[str, str] = {}
    """X-Registry-Auth values by registry; "" is Docker Hub."""
    interval: int = 60 * 10**9
    images: bool = False
    limits: BuildLimits = BuildLimits()
    webhook_secret: str = ""
    previews: str = ""
    preview_domain: str = ""
    preview_variables: dict[str, str] = {}
    preview_limit: int = 5
    preview_grants: tuple[str, ...] = ()
    env: EnvSettings | None = None
    preview_env: EnvSettings | None = None
    routes: dict[str, str] = {}
    """By service in the Compose file, the routes of `--route`. Only migrations/stack_settings.py reads it."""
    follows_tags: bool = False
    """Whether `branch` is a tag, or a pattern for tags."""

    def __repr__(self) -> str:
        return f"FollowSettings(branch={self.branch!r})"

    def entries(self, *, previews: bool) -> list[tuple[str, str, str]]:
        """Return the path, name and value of everything that is stored. A variable that belongs to no env
        file has the path "", and a secret's file has the name "".
        """
        env = (self.preview_env if previews else self.env) or EnvSettings()
        files = {"": self.preview_variables if previews else self.variables, **env.files}
        files |= {path: {"": data.decode(errors="replace")} for path, data in env.secret_files.items()}
        return sorted((path, name, value) for path, file in files.items() for name, value in file.items())


class StoredValue(StrictStruct, frozen=True, kw_only=True):
    """A stored variable as it was at some time or, without a `name`, a stored file. The entry for an env file
    itself has an empty value.
    """

    path: str = ""
    name: str = ""
    value: bytes | None = None
    """None if it was not stored."""
    is_confirmed: bool = False

    def __repr__(self) -> str:
        return f"StoredValue({self.label!r})"

    @property
    def key(self) -> tuple[str, str]:
        """Its path and name."""
        return self.path, self.name

    @property
    def label(self) -> str:
        """How messages name it."""
        return " in ".join(filter(None, (self.name, self.path)))


class Undeployed(StrictStruct, frozen=True, kw_only=True):
    """A change of a stored variable that is not deployed yet. `running` is the value that the stack still
    runs with.
    """

    running: StoredValue
    author: str = ""
    has_failed: bool = False
    """Whether a deployment has tried the stored value."""


class Follow(Object, frozen=True, kw_only=True, tag="follow"):
    """A stack that follows a branch. `id` is the stack's name, and times are cluster time in ns.

    A preview has a `parent`, whose repository and settings it uses. An object with neither a parent nor
    settings only keeps a deploy key until the repository can be read. One with settings and no `branch` has
    been unfollowed.
    """

    repository: GitRepository | None = None
    settings: FollowSettings | None = None
    user_id: str = ""
    """The deployer whose permissions apply to its commits."""
    compose_env_files: bool = False
    """Whether a short `env_file` has Compose's syntax even though the stack has Docker's reading."""
    redeploy: bool = False
    """Whether the next poll deploys the newest commit even if that has been tried."""
    changed_at: int = 0
    requested_at: int = 0
    """When a webhook or a person last asked for a poll."""
    polled_at: int = 0
    """When the last poll that found a change began. Polls that find no change are not recorded."""
    error: str = ""
    """Why the last poll failed."""
    registry_error: str = ""
    """The tags that the last poll could not look up, and why."""
    expired: dict[str, str] = {}
    """By branch, the commit at which its preview expired."""
    skipped: dict[str, str] = {}
    """By branch, why it has no preview."""
    parent: str = ""
    branch: str = ""
    host: str = ""
    committed_at: int = 0
    """When a poll first saw a preview's newest commit."""
    removing: bool = False
    has_closed_ports: bool = False
    """Whether a commit's port was ever left out. Each port then needs a grant, even without a route."""
    tag: str = ""
    """If the stack follows tags, the highest tag that a poll has found, even if it has been deleted since."""
    tag_commit: str = ""
    take_over: bool = False
    """Whether the next build takes over a Compose project. No later one does."""
    undeployed: tuple[Undeployed, ...] = ()


BuildState = Literal["building", "deploying", "succeeded", "failed", "superseded"]


class Build(Object, frozen=True, kw_only=True, tag="build"):
    """One attempt to deploy a commit of a followed stack."""

    stack: str
    number: int
    commit: str
    author: str = ""
    subject: str = ""
    state: BuildState = "building"
    reason: str = ""
    """Why it failed or, while it is building, what it waits for."""
    for_images: bool = False
    """Whether the commit had been deployed before, and only a tag has moved."""
    head: str = ""
    """Set if the build only redeploys the running commit with changed variables. It is the branch's newest
    commit at that time.
    """
    digests: dict[str, str] = {}
    """By NAME:TAG, the digests of the images that come from a registry."""
    release_id: str = ""
    release: int = 0
    log: bytes = b""
    """The end of its output, compressed."""
    ended_at: int = 0
    run: str = ""
    """Set if it only adds this service of the commit for `swarmpy run`. It has no number."""
    no_deps: bool = False
    """Whether that run neither adds nor awaits the service's dependencies."""
    take_over: bool = False
