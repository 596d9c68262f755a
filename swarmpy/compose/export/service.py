"""Conversion of one ServiceSpec to a Compose service, without the values that are defaults."""

import re
import shlex

from swarmpy.compose.export.definitions import Definitions
from swarmpy.compose.export.fields import Fields
from swarmpy.compose.export.mounts import file_references, mounts
from swarmpy.compose.export.source import Json, Source, dig
from swarmpy.compose.export.values import compact, cpus, duration, size
from swarmpy.compose.scope import DEFAULT_NETWORK_KEY, IMAGE_LABEL, NAME_KEY, omit_empty
from swarmpy.model.labels import NAMESPACE_LABEL, compose
from swarmpy.model.network import fixed

_SECOND = 10**9
_PUSHED_LABEL, _PUSHED_REPOSITORY = "io.swarmpy.image", "swarmpy.invalid/pushed"
_PLATFORMS_LABEL = f"{_PUSHED_LABEL}.platforms"
_AS_IN_SWARM = {compose.LABEL: "false"}
"""The label that keeps Swarm's behaviour for an exported service. `swarmpy stack deploy` would otherwise give
it Compose's.
"""
_NODE_ID = re.compile(r"\s*node\.id\s*([=!]=)\s*(\S+)\s*", re.IGNORECASE)


def compose_service(key: str, spec: Json, definitions: Definitions, source: Source) -> tuple[Json, list[str]]:
    """Return the service `key` of a stack file, and a note on each field that it does not reproduce."""
    service = Fields(spec)
    task = service.child("TaskTemplate")
    task.take("ForceUpdate")
    task.skip("Runtime", "container")
    container = task.child("ContainerSpec")
    endpoint = service.child("EndpointSpec")
    logging = task.child("LogDriver")
    result = compact(**{NAME_KEY: service.take("Name", f"{definitions.namespace}_{key}")})
    result |= _process(container)
    result |= compact(ports=[_port(port) for port in endpoint.each("Ports")])
    implied_alias = None if result.get(NAME_KEY) == key else key
    is_scheduled = bool(dig(spec, "Labels", "io.swarmpy.schedule"))
    result |= _networks(implied_alias, task.each("Networks") or service.each("Networks"), definitions, source)
    service.take("Networks")  # the task template's take precedence
    result |= compact(
        volumes=mounts(container, definitions),
        secrets=file_references(container, "Secret", definitions),
        configs=file_references(container, "Config", definitions),
        healthcheck=_healthcheck(container.child("Healthcheck")),
        **_host_settings(container),
        logging=compact(driver=logging.take("Name"), options=logging.pairs("Options")),
        labels=container.pairs("Labels", NAMESPACE_LABEL),
        deploy=compact(
            **_mode(service.child("Mode"), is_scheduled),
            endpoint_mode=endpoint.take("Mode", "vip"),
            labels=_AS_IN_SWARM | service.pairs("Labels", NAMESPACE_LABEL, IMAGE_LABEL),
            placement=_placement(task.child("Placement"), source.hostnames()),
            resources=_resources(task.child("Resources")),
            restart_policy=_restart_policy(task.child("RestartPolicy")),
            update_config=_rollout(service.child("UpdateConfig")),
            rollback_config=_rollout(service.child("RollbackConfig")),
        ),
    )
    return result, service.report()


def _process(container: Fields) -> Json:
    image = container.take("Image") or ""
    if dig(container.peek("Labels"), _PUSHED_LABEL) == "pushed" and "@sha256:" in image:
        container.note("Image", _pushed_image_note(image, dig(container.peek("Labels"), _PLATFORMS_LABEL)))
    return omit_empty(
        image=image,
        entrypoint=container.take("Command"),
        command=container.take("Args"),
        environment=_environment(container),
        hostname=container.take("Hostname"),
        user=container.take("User"),
        working_dir=container.take("Dir"),
        tty=container.take("TTY"),
        stdin_open=container.take("OpenStdin"),
        read_only=container.take("ReadOnly"),
        stop_signal=container.take("StopSignal"),
        stop_grace_period=duration(container.take("StopGracePeriod", 10 * _SECOND)),
    ) | compact(init=container.take("Init"))


def _pushed_image_note(image: str, platforms: str | None) -> str:
    """Explain how to copy a pushed image.

    The file keeps its ID and label, so that no other image is deployed.
    """
    name, _, image_id = image.partition("@sha256:")
    if platforms:
        return (
            f"{shlex.quote(name)} is a pushed image, so another cluster refuses the stack until it has that "
            f"image. For each PLATFORM=ID in the label {_PLATFORMS_LABEL}, on a node that runs it: "
            f"'docker save -o image.tar {_PUSHED_REPOSITORY}:ID'. On a manager of the new cluster, load it, "
            f"tag it with that name, and run 'swarmpy image push --platform PLATFORM {shlex.quote(name)}'"
        )
    name = shlex.quote(name)
    tag = shlex.quote(f"{_PUSHED_REPOSITORY}:{image_id}")
    return (
        f"{name} is a pushed image, so another cluster refuses the stack until it has that image. On a node "
        f"that runs the service: 'docker save -o image.tar {tag}'. On a manager of the new cluster: "
        f"'docker load -i image.tar && docker tag {tag} {name} && swarmpy image push {name}'"
    )


def _environment(container: Fields) -> dict[str, str | None]:
    result: dict[str, str | None] = {}
    for entry in container.take("Env") or ():
        name, equals, value = entry.partition("=")
        if name in ("", "<<"):
            container.note(
                "Env", f"the variable named {name!r} is left out, because Compose rejects that name"
            )
            continue
        if not equals:
            container.note(
                "Env", f"{name} has no value, so it takes one from the shell that deploys the file"
            )
        result[name] = value if equals else None
    return result


def _host_settings(container: Fields) -> Json:
    dns = container.child("DNSConfig")
    privileges = container.child("Privileges")
    for profile in ("Seccomp", "AppArmor"):
        privileges.skip(profile, {"Mode": "default"})
    hosts = []
    for entry in container.take("Hosts") or ():
        words = entry.split()
        if len(words) < 2:
            container.note("Hosts", f"{entry!r} is left out, because it is not an address and a name")
        hosts += [f"{name}:{words[0]}" for name in words[1:]]
    ulimits = {}
    for limit in container.each("Ulimits"):
        soft = limit.take("Soft") or 0
        hard = limit.take("Hard") or 0
        ulimits[limit.take("Name")] = soft if soft == hard else {"soft": soft, "hard": hard}
    return omit_empty(
        dns=dns.take("Nameservers"),
        dns_search=dns.take("Search"),
        extra_hosts=hosts,
        cap_add=container.take("CapabilityAdd"),
        cap_drop=container.take("CapabilityDrop"),
        sysctls=container.pairs("Sysctls"),
        ulimits=ulimits,
        oom_score_adj=container.take("OomScoreAdj"),
        isolation=container.take("Isolation", "default"),
    )


def _healthcheck(check: Fields) -> Json:
    test = check.take("Test") or []
    result = omit_empty(
        test=test[1] if len(test) == 2 and test[0] == "CMD-SHELL" and test[1] else test,
        interval=duration(check.take("Interval", 0)),
        timeout=duration(check.take("Timeout", 0)),
        start_period=duration(check.take("StartPeriod", 0)),
        start_interval=duration(check.take("StartInterval", 0)),
        retries=check.take("Retries"),
    )
    return {"disable": True} if result == {"test": ["NONE"]} else result


def _port(port: Fields) -> Json | str:
    result = omit_empty(
        target=port.take("TargetPort"),
        published=port.take("PublishedPort"),
        protocol=port.take("Protocol", "tcp"),
        mode=port.take("PublishMode", "ingress"),
        host_ip=port.take("HostIP"),
    )
    port.skip("Source", "preserve")
    if "published" not in result:
        port.note("PublishedPort", "the cluster chooses this port, so it can change")
    if "mode" in result or "host_ip" in result:
        return result
    text = ":".join(str(result[key]) for key in ("published", "target") if key in result)
    return f"{text}/{result['protocol']}" if "protocol" in result else text


def _networks(
    implied_alias: str | None, attachments: list[Fields], definitions: Definitions, source: Source
) -> Json:
    networks = {}
    for attachment in attachments:
        aliases = [alias for alias in attachment.take("Aliases") or () if alias != implied_alias]
        network = definitions.refer("networks", source.network_name(attachment.take("Target")))
        options = attachment.pairs("DriverOpts")
        addresses = {key: options.pop(option, None) for key, option in fixed.COMPOSE_KEYS.items()}
        networks[network] = compact(aliases=aliases, driver_opts=options, **addresses)
    if not networks:
        return {DEFAULT_NETWORK_KEY: False}
    if any(networks.values()):
        return {"networks": networks}
    return {} if list(networks) == ["default"] else {"networks": list(networks)}


def _mode(mode: Fields, is_scheduled: bool) -> Json:
    if mode.take("Global") is not None:
        return {"mode": "global"}
    if mode.peek("GlobalJob") is None and mode.peek("ReplicatedJob") is None:
        return compact(replicas=mode.child("Replicated").take("Replicas", 1))
    kind = "ReplicatedJob" if mode.take("GlobalJob") is None else "GlobalJob"
    if not is_scheduled:
        mode.note(kind, "the job runs again when the file is deployed")
    if kind == "GlobalJob":
        return {"mode": "global-job"}
    job = mode.child("ReplicatedJob")
    concurrent = job.take("MaxConcurrent")
    total = job.take("TotalCompletions")
    concurrent = 1 if concurrent is None else concurrent
    total = concurrent if total is None else total
    if concurrent != total:
        job.note("MaxConcurrent", f"{concurrent} becomes {total}, because `replicas` sets both counts")
    return compact(mode="replicated-job", replicas=None if total == 1 else total)


def _placement(placement: Fields, hostnames: dict[str, str]) -> Json:
    placement.take("Platforms")  # a deployment looks them up in the registry
    constraints = []
    for constraint in placement.take("Constraints") or ():
        match = _NODE_ID.fullmatch(constraint)
        if match and match[2] in hostnames:
            constraints.append(f"node.hostname{match[1]}{hostnames[match[2]]}")
            placement.note("Constraints", f"{constraint} becomes {constraints[-1]}, because node IDs change")
            continue
        if match:
            placement.note("Constraints", f"{constraint} names a node that does not exist")
        constraints.append(constraint)
    spreads = [item.child("Spread").take("SpreadDescriptor") for item in placement.each("Preferences")]
    return omit_empty(
        constraints=constraints,
        preferences=[{"spread": spread} for spread in spreads if spread],
        max_replicas_per_node=placement.take("MaxReplicas"),
    )


def _resources(resources: Fields) -> Json:
    def amounts(section: Fields) -> Json:
        return compact(cpus=cpus(section.take("NanoCPUs")), memory=size(section.take("MemoryBytes")))

    limits = resources.child("Limits")
    reservations = resources.child("Reservations")
    discrete = [item.child("DiscreteResourceSpec") for item in reservations.each("GenericResources")]
    generic = [
        {"discrete_resource_spec": {"kind": item.take("Kind"), "value": item.take("Value") or 0}}
        for item in discrete
        if item.peek("Kind")
    ]
    return compact(
        limits=amounts(limits) | omit_empty(pids=limits.take("Pids")),
        reservations=amounts(reservations) | compact(generic_resources=generic),
    )


def _restart_policy(policy: Fields) -> Json:
    return compact(
        condition=policy.take("Condition", "any"),
        delay=duration(policy.take("Delay", 5 * _SECOND)),
        max_attempts=policy.take("MaxAttempts", 0),
        window=duration(policy.take("Window", 0)),
    )


def _rollout(config: Fields) -> Json:
    # In an object that is present, no Parallelism means all tasks at once.
    parallelism = (config.take("Parallelism") or 0) if config.is_present else 1
    return compact(
        parallelism=None if parallelism == 1 else parallelism,
        delay=duration(config.take("Delay", 0)),
        failure_action=config.take("FailureAction"),
        monitor=duration(config.take("Monitor", 5 * _SECOND) or None),
        max_failure_ratio=config.take("MaxFailureRatio", 0),
        order=config.take("Order", "stop-first"),
    )
