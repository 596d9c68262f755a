"""`stack follow --plan`: plans a commit on a draft of the cluster state. Nothing is stored or built."""

from collections.abc import Iterable
from functools import partial

from swarmpy.api import render
from swarmpy.api.context import ApiContext
from swarmpy.features.git.plan import deployment
from swarmpy.features.git.port import GitPorts, LoadOptions
from swarmpy.features.git.streams import CommitPlanner
from swarmpy.features.stacks.plan.deploy.model import render_step
from swarmpy.model.commands import AnyCommand
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Build
from swarmpy.plan.access.admission import admit_step
from swarmpy.plan.access.masking import Mask
from swarmpy.state.cluster_state import ClusterState


async def plan_commit(
    context: ApiContext,
    ports: GitPorts,
    state: ClusterState,
    commands: Iterable[AnyCommand],
    build: Build,
) -> render.Json:
    """Return what the build would do after the `commands`. Raises ClusterError as the build would fail."""
    admit = partial(admit_step, context.rules())
    for command in commands:
        state = state.with_changes(admit(state.at, state, command, None)[0], at=state.at)
    follow = state.follows[build.stack]
    assert follow.repository is not None
    assert follow.settings is not None
    mask = Mask.of(state, follow, follow.repository, follow.settings)
    mask.keep_wording(await ports.wording(mask.secrets))
    planner = CommitPlanner(lambda: state, context.control().open_stream, admit, build, mask)
    options = LoadOptions.of(state, follow, follow.settings, build.commit)
    try:
        async with ports.repositories.check_out(follow.repository, build.commit, options) as checkout:
            project = checkout.project
        mask.reveal(project.names)
        request = planner.read(state.at, project)
        notes = planner.close_ports(request)
        deployed = deployment.deployed_specs(state, follow.id)
        for spec in request.services:
            deployment.assume_same_image(spec, deployed.get(spec["Name"]))
        steps = await planner.plan(deployment.deployer(state, follow), request, context.new_id())
    except ClusterError as error:
        reason = mask.apply_to_message(error.message)
        raise type(error)(f"commit {build.commit[:7]} would fail: {reason}") from None
    rendered = [_masked(render_step(step), mask) for step in steps]
    return {
        "commit": build.commit,
        "steps": [step for step in rendered if step["action"] != "leave"],
        "leftovers": [step for step in rendered if step["action"] == "leave"],
        "warnings": list(map(mask.apply_to_message, planner.warnings)),
        "notes": list(map(mask.apply_to_message, notes)),
        "builds": [section.names[0] for section in project.sections],
        "locations": request.locations,
    }


def _masked(step: render.Json, mask: Mask) -> render.Json:
    """Return a step without values, as the build's log has it."""
    texts = {key: list(map(mask.apply_to_message, step[key])) for key in ("warnings", "notes")}
    return step | texts | {"changes": [{"path": change["path"]} for change in step["changes"]]}
