"""The steps for a stack's secrets and configs."""

from swarmpy.features.routes.plan import certificate_admission
from swarmpy.features.stacks.plan.deploy.diff import differences
from swarmpy.features.stacks.plan.deploy.draft import Draft
from swarmpy.features.stacks.plan.deploy.model import File, FileKind, Step
from swarmpy.model import commands as c
from swarmpy.model.kinds import REGISTRY, SERVICE
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Service
from swarmpy.model.specs import file_view, service_view
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.orchestrator.update_failures import failure_action, returns_with_checkpoint
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState

_KINDS: tuple[FileKind, ...] = ("secret", "config")


def ensure(draft: Draft, file: File, services: set[str]) -> None:
    """Create the secret or config, or store a new revision. The stack's `services` switch to it in their own
    update, so that one rollback undoes the whole deployment. Raises StackError.
    """
    kind, text, data = file
    name = file_view(text).name
    before = draft.state
    key = draft.derive_id(kind, name)
    if (old := before.named(REGISTRY[kind], name)) is None:
        draft.admit(kind, name, "create", c.CreateFile(kind=kind, id=key, spec=text, data=data))
        return
    owner = old.view.labels.get(NAMESPACE_LABEL)
    if (old.data, old.view.templated) != (data, file_view(text).templated):
        draft.find_owned(REGISTRY[kind], name)
    elif owner and owner != draft.stack.name:
        message = f"belongs to stack {owner}, which can change or remove it: declare it as external"
        draft.add(Step(kind, name, "keep", old.id, remaining=(message,)))
        return
    skip = tuple(service.id for service in before.services if service.name in services or old.data == data)
    revise = c.ReviseFile(kind=kind, id=old.id, new_id=key, data=data, spec=text, skip=skip)
    draft.admit(kind, name, "update", revise)
    if not owner:
        draft.amend(notes=("it was in no stack; from now on 'stack rm' and --prune can remove it",))
    for service in draft.state.services:  # services outside the stack file that use it are updated too
        if service is not (previous := before.services[service.id]):
            diff = tuple(differences(previous.requested.view, service.requested.view))
            restarts = draft.count_restarts(service.requested)
            note = f"it is not in the file, but uses {kind} {name}"
            draft.add(
                Step("service", service.name, "update", service.id, None, diff, restarts, notes=(note,))
            )


def prune(draft: Draft, original: ClusterState) -> None:
    """Remove the secrets and configs that the stack no longer has and nothing uses, or name them."""
    stack = draft.stack
    declared = {f"{kind}/{file_view(text).name}" for kind, text, _ in stack.files} | stack.declared
    declared = {key.lower() for key in declared}
    draft.stage += 1
    for kind in _KINDS:
        for item in owned(draft.state, REGISTRY[kind], stack.name):
            if f"{kind}/{item.name}".lower() in declared:
                continue
            if obstacle := _obstacle(draft, original, kind, item.name):
                message = f"is no longer in the file{obstacle}"
                draft.add(Step(kind, item.name, "leave", item.id, remaining=(message,)))
                continue
            if number := history.last_using(draft.state, kind, item.name):
                note = f"it is no longer in the file, but stays for a rollback to release {number}"
                draft.add(Step(kind, item.name, "keep", item.id, notes=(note,)))
                continue
            earlier = [one.name for one in draft.state.services if _used_before(one, kind, item.name)]
            draft.admit(kind, item.name, "remove", c.RemoveFile(kind=kind, id=item.id))
            draft.amend(notes=tuple(f"service {name} cannot be rolled back without it" for name in earlier))


def _obstacle(draft: Draft, original: ClusterState, kind: FileKind, name: str) -> str:
    """Return why a secret or config stays, as the end of a sentence, or ""."""
    state = draft.state
    ids = [revision.id for revision in state.revisions(REGISTRY[kind], name)]
    if users := sorted(service.name for service in state.services_using(REGISTRY[kind], ids)):
        return f", but service {', '.join(users)} still uses it"
    if kind == "secret" and (user := certificate_admission.user_of(state, state.secrets[ids[-1]])):
        return f", but {user} still uses it"
    if not draft.stack.prune_files:
        return ": --prune removes it"
    for service in state.services:
        before = original.named(SERVICE, service.name)
        updating = service is not before or (service.update and service.update.state == "updating")
        may_roll_back = failure_action(state, service) == "rollback" or returns_with_checkpoint(service)
        if updating and may_roll_back and _used_before(service, kind, name):
            return f", but service {service.name} needs it if its update fails: the next --prune removes it"
    return ""


def _used_before(service: Service, kind: str, name: str) -> bool:
    """Return whether the spec that a rollback would restore has the secret or config."""
    files = service_view(service.previous_spec or "{}").task_template.container.files
    return any((file.kind, file.name) == (kind, name) for file in files)
