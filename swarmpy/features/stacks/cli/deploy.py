"""`swarmpy stack deploy` and `stack config`: load Compose files, pin images, and send the whole stack."""

import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import cache, partial
from typing import Any

from swarmpy import compose
from swarmpy.cli.commands.service import image_registry
from swarmpy.cli.commands.service.spec import Spec, ensure_section, set_field
from swarmpy.cli.commands.service.waiting.outcome import outages_first
from swarmpy.cli.commands.service.waiting.port_conflicts import (
    publishes_ports,
    read_conflicts,
    warn_of_late_conflicts,
)
from swarmpy.cli.commands.service.waiting.rollout import wait_for_services
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import ApiError, Client
from swarmpy.compose.problems import Problems
from swarmpy.compose.scope import Scope
from swarmpy.features.routes.cli import urls
from swarmpy.features.stacks.cli import (
    built_images,
    deployer,
    external,
    followed,
    git,
    loading,
    private_files,
    releases,
    report,
    single_run,
    takeover,
    variables,
)
from swarmpy.features.stacks.cli.handlers import (
    check_may_change,
    list_stack_objects,
    read_settings,
    validate_stack_name,
)
from swarmpy.features.stacks.cli.report import Step
from swarmpy.features.stacks.cli.request import describe_stack
from swarmpy.features.stacks.cli.warning_log import WarningLog
from swarmpy.model.labels import ROUTES_LABEL, TEMPORARY_LABEL
lazy from swarmpy.cli.credentials import auth_header

IMAGE_LABEL = "com.docker.stack.image"
MAX_CONCURRENT_LOOKUPS = 8
"""Maximum number of concurrent registry lookups."""
DEPLOY_TIMEOUT = 300.0
_DEPLOYED = ("create", "update", "keep")
RECREATE_TIMEOUT = 3600.0
"""With --recreate, the request also lasts until the old tasks have stopped."""


@contextmanager
def _all_problems(*further: str) -> Iterator[Problems]:
    """Collect the problems of the files during the block, and then raise one CommandError with a line each.

    The `further` lines follow those lines. Nothing is raised if there are no problems.
    """
    problems = Problems()
    with problems.noted():
        yield problems
    if problems.errors:
        raise CommandError("\n".join([*problems.errors, *further]))


def config(parsed: ParsedArgs) -> int:
    """Print the merged files. Unless a stack is named, that needs no daemon."""
    with _all_problems() as problems:
        if parsed.args:
            name = validate_stack_name(parsed.args[0])
            client = Client(parsed.host)
            history = releases.read_history(client, name)
            project = loading.Files(parsed, name).load_for_stack(problems, client, history)
        else:
            project = loading.Files(parsed).load(problems)
    for warning in project.warnings:
        warn(f"Warning: {warning}")
    sys.stdout.buffer.write(project.dump().encode())  # YAML is UTF-8 in every locale
    return 0


def deploy(parsed: ParsedArgs) -> int:
    """Deploy a stack, or with --plan print the changes without applying them."""
    name = validate_stack_name(parsed.args[0])
    report.check_reveal(parsed)
    resolve = parsed.get_str("resolve-image", "always")
    if resolve not in ("always", "changed", "never"):
        raise CommandError(f"invalid value {resolve!r} for --resolve-image: use always, changed or never")
    client = Client(parsed.host, timeout=RECREATE_TIMEOUT if parsed.get_bool("recreate") else DEPLOY_TIMEOUT)
    settings = read_settings(client, name)
    flagged = [flag.partition("=")[0] for flag in parsed.get_list("route")]
    project, stack, record, is_deployer = _load(
        client, name, parsed, [*flagged, *settings["routed"].values()]
    )
    shows_all = parsed.get_bool("all-warnings") or parsed.get_bool("plan")
    with WarningLog(() if shows_all else record["warnings"]) as log:
        unset = variables.missing(client, project, stack, record["variables"], parsed)
        for warning in variables.other_warnings(stack.warnings, unset):
            log.add(warning)
        routes, path = _route_fields(parsed), takeover.path(parsed)
        others = partial(deployer.other_obstacles, client, project, name, stack, routes, path)
        variables.check(unset, others, plan=parsed.get_bool("plan"))
        exposed = cache(partial(deployer.check, client, project, name, stack, routes, path))
        if parsed.get_bool("build") and (is_deployer or not parsed.get_bool("plan")):
            exposed()  # raises an error with all that the stack lacks
        if branch := followed.by_stack(client).get(name, {}).get("branch"):
            log.add(
                f"stack {name} follows {escape_control(branch)}, whose next commit replaces this deployment"
            )
        steps, release, known, unchecked = _submit(client, project, stack, parsed, log, record, exposed)
        if parsed.get_bool("plan"):
            report.print_plan(steps, reveal=parsed.get_bool("reveal"))
            return 0
        report.print_steps(steps)
        report.print_outcome(name, steps)
        ids = [step["id"] for step in _deployed(steps)]
        with outages_first(client, ids):
            if release and parsed.get_bool("take-over") and not parsed.get_bool("detach"):
                takeover.wait(client, name, release, quiet=parsed.get_bool("quiet"))
            elif release and parsed.get_bool("atomic") and not parsed.get_bool("detach"):
                releases.wait_atomic(client, name, release, log, quiet=parsed.get_bool("quiet"))
            elif not parsed.get_bool("detach"):
                _wait(client, name, release, steps, known, log, quiet=parsed.get_bool("quiet"))
    routed = {spec["Name"] for spec in stack.services if spec.get("Labels", {}).get(ROUTES_LABEL)}
    routed.update(f"{name}_{key}" for key in flagged)
    routed.update(item["service"] for item in settings["settings"] if item["kind"] == "route")
    if parsed.get_bool("label-routes") or settings.get("label_routes"):
        routed.update(step["name"] for step in _deployed(steps))
    if routed:
        urls.print_urls(client, routed, wait=not parsed.get_bool("detach"))
    if unchecked:
        raise CommandError(f"{_describe_unchecked(unchecked)}\nThe rest of the stack was applied.")
    return 0


def _deployed(steps: list[report.Step]) -> list[report.Step]:
    """Return the steps of the services that exist afterwards. A job that a clone leaves out has no ID."""
    return [one for one in steps if one["kind"] == "service" and one["action"] in _DEPLOYED and one["id"]]


def add_temporary(parsed: ParsedArgs, key: str) -> str:
    """Add the service `key` to a stack for `swarmpy run`, with the dependencies that are not deployed.

    Return its name in the cluster.
    """
    name = validate_stack_name(parsed.args[0])
    client = Client(parsed.host, timeout=DEPLOY_TIMEOUT)
    parsed.values["run"] = key
    project, stack, record, _ = _load(client, name, parsed, [])
    own = Scope(project.model, name).service_name(key)
    existing = [item["Spec"] for item in list_stack_objects(client, name, "/services")]
    deployed = {spec["Name"]: spec for spec in existing if TEMPORARY_LABEL not in spec["Labels"]}
    single_run.check_same_stack(project, name, deployed)
    single_run.keep_only(project, name, stack, {own, *stack.needed, *deployed})
    if unset := variables.missing(client, project, stack, record["variables"], parsed):
        lines = map(escape_control, unset.values())
        raise CommandError("\n".join([*lines, "Set each in the environment or in .env, if only to nothing."]))
    absent = sorted(set(stack.needed) - deployed.keys())
    single_run.keep_only(project, name, stack, {own, *absent})
    if not single_run.skip_deployed_images(project, name, stack, deployed):
        parsed.values["resolve-image"] = "never"
    parsed.values["build"] = any("build" in service for service in project.model["services"].values())
    where = project.model["services"][key].where
    echo(f"Adding service {own} to {'' if deployed else 'the new '}stack {name} from {where}, for this run")
    with WarningLog(record["warnings"]) as log:
        for warning in stack.warnings:
            log.add(warning)
        _submit(client, project, stack, parsed, log, record)
    for other in absent:
        echo(f"Deployed its dependency {other}, which stays, without ports or routes until 'stack deploy'")
    return own


def _describe_unchecked(images: list[str]) -> str:
    return (
        f"cannot look up {', '.join(images)}, so the deployed image stays even if the tag was pushed again: "
        "deploy again once the registry answers, or keep that image with --resolve-image changed"
    )


def _load(
    client: Client, name: str, parsed: ParsedArgs, routed: list[str]
) -> tuple[compose.Project, compose.Stack, dict[str, Any], bool]:
    """Return the project, its specs, the stack's history, and whether the user builds as a deployer.

    If the history cannot be read, the files' errors and warnings still come first.
    """
    files = loading.Files(parsed, name, parsed.get_str("run"))
    try:
        check_may_change(client, [name])
        record = releases.read_history(client, name)
    except CommandError as error:
        # Also show the daemon's error, since the files may be valid in the way that the stack reads them.
        with _all_problems(error.message) as problems:
            stack = compose.convert(files.load(problems), name)
        for warning in stack.warnings:
            warn(f"Warning: {warning}")
        raise
    with _all_problems() as problems:
        project = files.load_for_stack(problems, client, record)
        if is_deployer := deployer.builds_as_deployer(client, project):
            builds = parsed.get_bool("build") or bool(parsed.get_str("run"))
            deployer.name_images(client, project, name, builds=builds)
        stack = compose.convert(project, name, routed)
        if problems.errors and not project.run:
            others = deployer.other_obstacles(
                client, project, name, stack, _route_fields(parsed), takeover.path(parsed)
            )
            problems.errors.update(dict.fromkeys(others))
    return project, stack, record, is_deployer


def _submit(
    client: Client,
    project: compose.Project,
    stack: compose.Stack,
    parsed: ParsedArgs,
    log: WarningLog,
    record: dict[str, Any],
    exposed: Callable[[], Collection[str]] = tuple,
) -> tuple[list[Step], int | None, list[str], list[str]]:
    """Build, pin and send the stack.

    Return the steps, the release's number, the known port conflicts, and the tags that could not be looked up
    and so may have moved. `exposed` returns the new services that publish a port.
    """
    name = parsed.args[0]
    resolve = parsed.get_str("resolve-image", "always")
    auth = _registry_auth(stack.services) if parsed.get_bool("with-registry-auth") else {}
    if errors := list(external.unprotected_networks(lambda: client.get("/networks"), project, name)):
        raise CommandError("\n".join([*map(str, errors), "Nothing was changed."]))
    copies = list(private_files.find(project, name, stack.services))
    if due := [one for one in copies if (parsed.get_bool("build") if one.build else one.unnamed)]:
        choices = client.get("/swarmpy/v1/choices")["choices"]
        for warning in private_files.review(due, choices, () if parsed.get_bool("plan") else exposed()):
            log.add(warning)
    built = _build(client, project, name, parsed)
    existing = list_stack_objects(client, name, "/services")
    deployed = {item["Spec"]["Name"]: item["Spec"] for item in existing}
    private_files.mark(stack.services, copies, {} if built else deployed)
    _explain_updates(stack, name, deployed, is_known=record["variables"] is not None)
    own = built_images.OwnBuilds(client, existing, auth)
    reused = {} if parsed.get_bool("build") else _reuse_builds(own, project, name, stack, resolve)
    unchecked = _pin_unbuilt(own, stack.services, resolve, built, reused)
    request = _request(project, name, stack, auth, parsed) | {"Warnings": sorted(log.keys)}
    request["Override"] = loading.override_choice(parsed, record)
    if parsed.get_bool("take-over"):
        request["Builds"] = sorted(built)
    unchecked = _followed_tags(client, name, request, unchecked)
    if unchecked and parsed.get_bool("plan"):
        warn(f"Warning: {_describe_unchecked(unchecked)}")
    elif unchecked and parsed.get_bool("atomic"):
        raise CommandError(f"{_describe_unchecked(unchecked)}\nNothing was changed.")
    if built:
        _push(own, stack, request, built, parsed)
    known = read_conflicts(client, [item["ID"] for item in existing if publishes_ports(item["Spec"])])
    if parsed.get_bool("recreate") and not parsed.get_bool("plan"):
        _announce_downtime(_send_deploy(client, takeover.path(parsed), stack, request, plan=True)[0])
    steps, release = _send_deploy(client, takeover.path(parsed), stack, request, plan=parsed.get_bool("plan"))
    report.print_warnings(stack, steps, log)
    _warn_of_paused_updates(existing, steps)
    if not parsed.get_bool("plan"):
        own.release_names()
    return steps, release, known, unchecked


def _followed_tags(client: Client, name: str, request: dict[str, Any], tags: list[str]) -> list[str]:
    """Return the `tags` that some service follows. A service that keeps its digest needs no registry."""
    if not tags:
        return []
    try:
        reply = client.call("POST", f"/swarmpy/v1/stacks/{name}/deploy", request, query={"plan": "true"})
    except ApiError:
        return tags  # the deployment itself reports this error
    following = (spec for spec in request["Services"] if spec["Name"] not in reply.get("kept_images", ()))
    images = {_container_spec(spec)["Image"].partition("@")[0] for spec in following}
    return [tag for tag in tags if tag in map(image_registry.with_default_tag, images)]


def _wait(
    client: Client,
    name: str,
    release: int | None,
    steps: list[Step],
    known: list[str],
    log: WarningLog,
    *,
    quiet: bool,
) -> None:
    """Show the verdict on each service, and then on the whole release."""
    unrelated = releases.already_failing(client, name, release)
    services = [step for step in _deployed(steps) if step["name"] not in unrelated]
    unchanged = {step["id"] for step in services if step["action"] == "keep"}
    ids = [step["id"] for step in services]
    known += (warning for step in services for warning in step["warnings"])
    with warn_of_late_conflicts(client, ids, known):
        wait_for_services(client, ids, quiet=quiet, unchanged=unchanged, is_new=log.is_new, release=release)
    releases.check_outcome(client, name, release, quiet=quiet)


def _explain_updates(stack: compose.Stack, name: str, deployed: dict[str, Spec], *, is_known: bool) -> None:
    try:
        for note in compose.explain_updates(stack, name, deployed, is_known=is_known):
            warn(f"Warning: {note}")
    except compose.ComposeError as error:
        raise CommandError(f"{error}\nNothing was changed.") from None


def _build(client: Client, project: compose.Project, name: str, parsed: ParsedArgs) -> built_images.Built:
    """With --build, build the images and return their names."""
    if not parsed.get_bool("build"):
        return {}
    list_stack_objects(client, name, "/services")  # Fail before a long build if the daemon is not a manager.
    return built_images.build(client, project, name, quiet=parsed.get_bool("quiet"))


def _reuse_builds(
    own: built_images.OwnBuilds, project: compose.Project, name: str, stack: compose.Stack, resolve: str
) -> built_images.Pins:
    pins = own.reuse(stack.services, built_images.buildable(project, name), ask_registry=resolve == "always")
    built_images.check_pushed(own.client, project, name, pins)
    return pins


def _pin_unbuilt(
    own: built_images.OwnBuilds,
    services: list[Spec],
    resolve: str,
    built: built_images.Built,
    reused: built_images.Pins,
) -> list[str]:
    """Pin every image except those that have just been `built`. Return the result of `_pin_images`."""
    deployed = {item["Spec"]["Name"]: item["Spec"] for item in own.existing}
    ids = {item["Spec"]["Name"]: item["ID"] for item in own.existing}
    own_images = {*built, *reused}
    unchecked = _pin_images(own.client.host, services, deployed, own.auth, resolve, built=own_images, ids=ids)
    _apply_pins(services, reused)
    return unchecked


def _push(
    own: built_images.OwnBuilds,
    stack: compose.Stack,
    request: dict[str, Any],
    built: built_images.Built,
    parsed: ParsedArgs,
) -> None:
    """Push the built images and pin their services. With --plan, nothing is pushed."""
    client = own.client
    plan = parsed.get_bool("plan")
    if not plan:
        _send_deploy(
            client, takeover.path(parsed), stack, request, plan=True
        )  # validate first, so that an invalid stack moves no image tags
        built_images.mark_pushed(stack.services, built)
    pins = built_images.push(client.host, built, quiet=parsed.get_bool("quiet"), dry_run=plan)
    own.record(stack.services, pins)
    _apply_pins(stack.services, pins)


def _apply_pins(services: list[Spec], pins: built_images.Pins) -> None:
    for spec in services:
        if pin := pins.get(image_registry.with_default_tag(_container_spec(spec)["Image"])):
            _pin_image(spec, *pin)


def _warn_of_paused_updates(services: list[dict[str, Any]], steps: list[Step]) -> None:
    actions = {step["name"]: step["action"] for step in steps if step["kind"] == "service"}
    for service in services:
        name = service["Spec"]["Name"]
        state = (service.get("UpdateStatus") or {}).get("State", "")
        if state.endswith("paused") and actions.get(name) == "keep":
            command = "resume" if service["UpdateStatus"].get("PausedByUser") else "update"
            warn(
                f"Warning: service {name} matches the file, but its update is paused and old tasks may still "
                f"run: 'swarmpy service {command} {name}' resumes it"
            )


def _announce_downtime(steps: list[Step]) -> None:
    """Print which services will be stopped and recreated, since the request then waits for their tasks."""
    services = [step for step in steps if step["kind"] == "service"]
    removed = {step["name"] for step in services if step["action"] == "remove"}
    if names := sorted(removed & {step["name"] for step in services if step["action"] == "create"}):
        echo(f"Stopping {', '.join(names)} to recreate {'it' if len(names) == 1 else 'them'}")


def _request(
    project: compose.Project, name: str, stack: compose.Stack, auth: dict[str, str], parsed: ParsedArgs
) -> dict[str, Any]:
    """Return the request's body. It shares the specs with `stack`."""
    return {
        **describe_stack(project, name, stack),
        "Project": str(project.directory),
        "RegistryAuth": auth,
        **_route_fields(parsed),
        "PruneFiles": parsed.get_bool("prune"),
        "Run": Scope(project.model, name).service_name(project.run) if project.run else "",
        "Recreate": parsed.get_bool("recreate"),
        "Atomic": parsed.get_bool("atomic"),
        "Message": parsed.get_str("message"),
        "ReadAsCompose": project.reading.variables,
        "ReadingIsComplete": project.reading.is_complete,
        **_origin(project, parsed),
    }


def _route_fields(parsed: ParsedArgs) -> dict[str, Any]:
    """Return the fields of the request that decide which routes the stack keeps."""
    return {
        "Prune": parsed.get_bool("prune"),
        "AddRoutes": parsed.get_list("route"),
        "RemoveRoutes": parsed.get_list("route-rm"),
        "LabelRoutes": parsed.get_bool("label-routes") if parsed.has("label-routes") else None,
    }


def _origin(project: compose.Project, parsed: ParsedArgs) -> dict[str, str | bool]:
    """Return the release's commit. A file from standard input is in no commit, so it counts as dirty."""
    files = set(parsed.get_list("compose-file"))
    if files == {"-"} and not parsed.get_bool("build"):
        return {}
    origin = git.describe(project.directory)
    return origin | {"Dirty": True} if origin and "-" in files else origin


def _send_deploy(
    client: Client, path: str, stack: compose.Stack, request: dict[str, Any], *, plan: bool
) -> tuple[list[Step], int | None]:
    """Return the steps, followed by the objects that the file no longer has, and the release's number."""
    try:
        query = {"plan": "true"} if plan else None
        reply = client.call("POST", f"{path}/deploy", request, query=query)
    except ApiError as error:
        if "kind" not in error.details:
            raise
        applied = [step for step in error.details["steps"] if step["action"] != "keep"]
        report.print_steps(applied)
        # Without a leader, the last write may still be committed.
        maybe_partial = applied or error.status == 503
        outcome = (
            "The stack may be partly deployed: deploy it again." if maybe_partial else "Nothing was changed."
        )
        raise CommandError(f"{report.describe_error(stack, error)}\n{outcome}") from None
    return [*reply["steps"], *reply["leftovers"]], reply["release"]


def _container_spec(spec: Spec) -> Spec:
    return ensure_section(spec, "TaskTemplate.ContainerSpec")


def _registry_auth(services: list[Spec]) -> dict[str, str]:
    headers = {
        image: auth_header(image) for image in {_container_spec(service)["Image"] for service in services}
    }
    return {service["Name"]: headers[_container_spec(service)["Image"]] for service in services}


def _pin_images(
    host: str,
    services: list[Spec],
    deployed: dict[str, Spec],
    auth: dict[str, str],
    resolve: str,
    *,
    built: Collection[str] = (),
    ids: Mapping[str, str] | None = None,
) -> list[str]:
    """Pin each service's image digest and platforms. Return the tags that keep their earlier digest because
    their registry no longer answers.

    An image whose name is unchanged keeps its deployed values unless the registry returns new ones, so a
    registry outage restarts nothing. The `built` images are left to the caller. `ids` has the IDs of the
    deployed services by name. Their stored credentials are used where `auth` has none.
    """
    lookups: dict[tuple[str, str], list[Spec]] = {}
    for spec in services:
        image = _container_spec(spec)["Image"]
        old = deployed.get(spec["Name"], {})
        if image_registry.with_default_tag(image) in built:
            continue
        same_in_file = old.get("Labels", {}).get(IMAGE_LABEL) == image
        # `service update --image` changes the image but not the label.
        unchanged = same_in_file and image_registry.is_pinned_from(_container_spec(old)["Image"], image)
        if unchanged:
            platforms = ensure_section(old, "TaskTemplate.Placement").get("Platforms")
            _pin_image(spec, _container_spec(old)["Image"], platforms)
        elif image_registry.is_reference(image):
            _pin_image(spec, image_registry.with_default_tag(image), None)
        if image_registry.is_reference(image) and (
            resolve == "always" or (resolve == "changed" and not unchanged)
        ):
            lookups.setdefault(
                (image_registry.with_default_tag(image), auth.get(spec["Name"], "")), []
            ).append(spec)

    def look_up(key: tuple[str, str]) -> image_registry.Pin | None:
        lenders = dict.fromkeys((ids or {}).get(spec["Name"], "") for spec in lookups[key] if not key[1])
        answers = (image_registry.lookup_digest(Client(host), *key, lender) for lender in lenders or [""])
        return next(filter(None, answers), None)

    with ThreadPoolExecutor(MAX_CONCURRENT_LOOKUPS) as pool:
        results = list(pool.map(look_up, lookups))
    unchecked = set()
    for ((image, _), specs), resolved in zip(lookups.items(), results, strict=True):
        if resolved is not None:
            for spec in specs:
                _pin_image(spec, *resolved)
        elif any(_was_resolved(deployed.get(spec["Name"], {}), spec, image) for spec in specs):
            unchecked.add(image)
        else:
            warn(f"Warning: cannot look up {image} in its registry: tasks may fail on nodes that lack it")
    return sorted(unchecked)


def _was_resolved(old: Spec, new: Spec, image: str) -> bool:
    """Return whether a service keeps a digest that the registry gave for the tag `image`."""
    is_pushed = built_images.PUSHED_LABEL in (_container_spec(old).get("Labels") or ())
    return "@" not in image and "@" in _container_spec(new)["Image"] and not is_pushed


def _pin_image(spec: Spec, image: str, platforms: Any) -> None:
    _container_spec(spec)["Image"] = image
    set_field(spec, "TaskTemplate.Placement.Platforms", platforms)
