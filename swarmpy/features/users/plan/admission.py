"""Admission of users and of the settings of the API's TLS listener."""

import re
from collections.abc import Iterable

from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import (
    AlreadyExists,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
)
from swarmpy.model.kinds import USER
from swarmpy.model.objects import ApiListener, Credential, User
from swarmpy.plan.access.roles import USER_GRANTS
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.allocator import ports
from swarmpy.plan.declaration import Admitted, Declaration
from swarmpy.plan.network import host_conflicts
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

MAX_USERS = 1000
MAX_ITEMS = 200
"""The limit on each of a user's stacks, grants, hosts and credentials."""
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.@-]{0,63}")
_STACK = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")


def _update_listener(_now: int, state: ClusterState, command: c.UpdateApi) -> Admitted:
    revoked = (replace(user, credentials=(), hosts=(), sessions=()) for user in state.users if command.rotate)
    return [_update_api(state, command), *(Put(user, "API root rotated") for user in revoked)], c.Result()


def _create(_now: int, state: ClusterState, command: c.CreateUser) -> Admitted:
    user = command.user
    if state.named(USER, user.name) is not None:
        raise AlreadyExists(f"user {user.name} already exists: 'swarmpy user rotate' replaces its token")
    if len(state.users) >= MAX_USERS:
        raise FailedPrecondition(f"the cluster has {MAX_USERS} users, which is the limit: remove some")
    return [Put(_checked(user), "user created")], c.Result(id=user.id)


def _update(_now: int, state: ClusterState, command: c.UpdateUser) -> Admitted:
    found = _find(state, command.id)
    updated = _checked(_updated(found, command))
    return [] if updated == found else [Put(updated, "user updated")], c.Result(id=found.id)


def _remove(_now: int, state: ClusterState, command: c.RemoveUser) -> Admitted:
    found = _find(state, command.id)
    return [Delete("user", found.id, "user removed")], c.Result(id=found.id)


def _find(state: ClusterState, key: str) -> User:
    if (found := state.users.get(key)) is None:
        raise NotFound(f"user {key} not found")
    return found


def _updated(user: User, command: c.UpdateUser) -> User:
    role = command.role or user.role
    promoted = role == "admin" != user.role
    stacks = _edited("stack", () if promoted else user.stacks, command.add_stacks, command.remove_stacks)
    if role == "viewer" and user.stacks and not stacks and not command.all_stacks:
        raise InvalidArgument(
            f"without a stack, viewer {user.name} would see all stacks: confirm that with --all-stacks, or "
            "remove the user"
        )
    if command.all_stacks and (role != "viewer" or command.add_stacks):
        raise InvalidArgument("--all-stacks is for viewers, and cannot be combined with --stack-add")
    gains = promoted or (user.role, role) == ("viewer", "deployer") or command.expires_at is not None
    user = replace(
        user,
        sessions=() if gains else user.sessions,  # a stolen one must not gain too
        role=role,
        stacks=() if command.all_stacks else stacks,
        grants=_edited("grant", () if promoted else user.grants, command.add_grants, command.remove_grants),
        expires_at=user.expires_at if command.expires_at is None else command.expires_at,
    )
    if command.resume and user.is_suspended:
        user = user.with_suspension(on=False)
    if (rotation := command.rotation) is None:
        return user
    retiring = (
        Credential(old.digest, min(old.expires_at or rotation.old_until, rotation.old_until))
        for old in user.credentials
    )
    kept = tuple(old for old in retiring if old.expires_at > rotation.at)
    hosts = {*rotation.hosts, *(user.hosts if kept else ())}
    return replace(user, credentials=(*rotation.credentials, *kept), hosts=tuple(sorted(hosts)), sessions=())


def _edited(noun: str, items: tuple[str, ...], add: Iterable[str], remove: Iterable[str]) -> tuple[str, ...]:
    for item in remove:
        if item not in items:  # a typing error must not look like a withdrawn permission
            raise InvalidArgument(f"the user has no {noun} {item}: it has {', '.join(items) or 'none'}")
    return (*(item for item in items if item not in remove), *add)


def check_stack_name(stack: str) -> None:
    """Raise InvalidArgument unless a stack can have the name."""
    if not _STACK.fullmatch(stack):
        raise InvalidArgument(
            f"invalid stack name {stack[:100]!r}: name each stack exactly, without patterns"
        )


def check_name(name: str) -> None:
    """Raise InvalidArgument unless a user may have this name."""
    if not _NAME.fullmatch(name):
        raise InvalidArgument(
            f"invalid user name {name!r}: use up to 64 letters, digits and _ . @ -, beginning with a letter "
            "or digit"
        )


def _checked(user: User) -> User:
    """Return the user with its lists sorted. Raises InvalidArgument."""
    user = replace(user, stacks=tuple(sorted(set(user.stacks))), grants=tuple(sorted(set(user.grants))))
    check_name(user.name)
    for noun in ("stacks", "grants", "hosts", "credentials"):
        if len(getattr(user, noun)) > MAX_ITEMS:
            raise InvalidArgument(f"a user can have at most {MAX_ITEMS} {noun}")
    for stack in user.stacks:
        check_stack_name(stack)
    for grant in user.grants:
        if grant not in USER_GRANTS:
            raise InvalidArgument(
                f"invalid grant {grant[:60]!r}: a user can have {', '.join(USER_GRANTS)}; the other grants "
                "are given to a stack, with 'swarmpy grant add'"
            )
    if user.role == "viewer" and user.grants:
        raise InvalidArgument(
            f"a viewer cannot have the grant {user.grants[0]}: use a deployer, or remove it"
        )
    if user.role == "deployer" and not user.stacks:
        raise InvalidArgument("a deployer needs at least one stack: name the stacks that it may deploy")
    if user.role == "admin" and (user.stacks or user.grants):
        raise InvalidArgument("an admin may do everything, so it takes no stacks or grants: use a deployer")
    return user


def _update_api(state: ClusterState, command: c.UpdateApi) -> Change:
    cluster = require_cluster(state)
    api = cluster.api or ApiListener(cert=command.cert, key=command.key)
    if command.rotate:
        api = replace(api, cert=command.cert, key=command.key)
    if command.port is not None and command.port != api.port:
        _check_port(state, command.port)
        api = replace(api, port=command.port)
    return Put(replace(cluster, api=api), "API listener settings")


def _check_port(state: ClusterState, number: int) -> None:
    if not 0 <= number < 65536:
        raise InvalidArgument(f"invalid API port {number}: use 1 to 65535, or 0 to turn the listener off")
    if number and (conflict := _port_user(state, number)):
        raise FailedPrecondition(f"the API cannot use port {number}, which is {conflict}: choose another")


def _port_user(state: ClusterState, number: int) -> str:
    if purpose := ports.reserved_ports(state).get(("tcp", number)):
        return f"reserved for {purpose}"
    for service in state.services:
        for port in (*service.ports, *service.requested.view.ports):
            if port.published_port == number and (port.protocol or "tcp") == "tcp":
                return f"published by service {service.name}"
    managers = [(node, usage) for node, usage in host_conflicts.hosts_of(state) if node.manager_address]
    return host_conflicts.listener_conflict(managers, number)


COMMANDS = (
    Declaration(c.UpdateApi, _update_listener),
    Declaration(c.CreateUser, _create),
    Declaration(c.UpdateUser, _update),
    Declaration(c.RemoveUser, _remove),
)
