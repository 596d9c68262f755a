"""Conversion of one normalised Compose service to the ServiceSpec that docker CLI 28 sends."""

from collections.abc import Sequence
from typing import Any

from swarmpy.compose import addresses, canary, container_labels, dependencies, devices, replication, routes
from swarmpy.compose.errors import ComposeError, quote
from swarmpy.compose.readers import Section
from swarmpy.compose.scope import DEFAULT_NETWORK_KEY, IMAGE_LABEL, Scope, is_external, omit_empty, omit_none
from swarmpy.compose.shortforms import published_range
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.labels import registry as service_labels
from swarmpy.model.syntax import durations, grammar

Json = dict[str, Any]
PREDEFINED_NETWORKS = ("default", "bridge", "host", "none")
_BIND_RECURSION = {
    "disabled": "NonRecursive",
    "writable": "ReadOnlyNonRecursive",
    "readonly": "ReadOnlyForceRecursive",
}


def service_spec(name: str, service: Section, scope: Scope) -> Json:
    """Return the spec of a service. Networks, secrets and configs are referred to by name."""
    deploy = service.get("deploy", Section(service.where))
    _check_labels(service, deploy)
    placement = deploy.get("placement", {})
    logging = service.get("logging")
    task = omit_none(
        ContainerSpec=_container(service, scope),
        Resources=_resources(service, deploy.get("resources", {})),
        RestartPolicy=_restart_policy(service.get("restart", ""), deploy.get("restart_policy")),
        Placement=omit_empty(
            Constraints=list(placement.get("constraints", ())),
            Preferences=[
                {"Spread": {"SpreadDescriptor": item["spread"]}} for item in placement.get("preferences", ())
            ],
            MaxReplicas=placement.get("max_replicas_per_node"),
        ),
        Networks=_attachments(name, service, scope),
        LogDriver=None if logging is None else _driver(logging.get("driver"), logging.get("options")),
        ForceUpdate=0,
    )
    return omit_none(
        Name=scope.service_name(name),
        Labels=scope.labels(deploy)
        | dependencies.label(service, scope)
        | routes.label(service)
        | canary.label(service)
        | replication.label(service, scope)
        | {IMAGE_LABEL: service["image"]},
        TaskTemplate=task,
        Mode=_mode(deploy),
        UpdateConfig=_rollout(deploy.get("update_config", _implied_update(service, deploy))),
        RollbackConfig=_rollout(deploy.get("rollback_config")),
        EndpointSpec=omit_empty(Mode=deploy.get("endpoint_mode"), Ports=_ports(service)),
    )


def service_networks(service: Section) -> Section:
    """Return the networks that a service joins, by their key in the file."""
    if not service.get("networks") and service.get(DEFAULT_NETWORK_KEY) is False:
        return Section(service.where)
    return service.get("networks") or Section(service.where, default=Section(service.where))


def _check_labels(service: Section, deploy: Section) -> None:
    """Validate swarmpy's own labels here, where their lines are known."""
    labels = deploy.get("labels", Section())
    try:
        service_labels.check(labels, deploy.get("mode") or "replicated")
        labels = service.get("labels", Section())
        service_labels.check_container(labels)
    except service_labels.LabelError as error:
        raise ComposeError(labels.at(error.label), str(error)) from None


def _driver(name: str | None, options: Json | None) -> Json:
    return omit_empty(Name=name, Options=dict(options or {}))


def _nanoseconds(text: str | None) -> int | None:
    return None if text is None else durations.parse_duration(text)


def _container(service: Section, scope: Scope) -> Json:
    add, drop = _capabilities(service)
    environment = service.get("environment", {})
    hosts = (entry.partition(":") for entry in service.get("extra_hosts", ()))
    return omit_empty(
        Image=service["image"],
        Labels=scope.labels(service) | devices.container_labels(service) | container_labels.labels(service),
        Command=_entrypoint(service),
        Args=list(service.get("command", ())),
        Hostname=service.get("hostname"),
        Env=sorted(key if value is None else f"{key}={value}" for key, value in environment.items()),
        Dir=service.get("working_dir"),
        User=service.get("user"),
        Privileges={
            "CredentialSpec": _credentials(service),
            "SELinuxContext": None,
            "NoNewPrivileges": False,
        },
        StopSignal=service.get("stop_signal"),
        TTY=service.get("tty"),
        OpenStdin=service.get("stdin_open"),
        ReadOnly=service.get("read_only"),
        Mounts=_mounts(service, scope),
        Hosts=[f"{address} {host}" for host, _, address in hosts],
        DNSConfig=omit_empty(
            Nameservers=list(service.get("dns", ())), Search=list(service.get("dns_search", ()))
        ),
        Secrets=_references(service, "secrets", "SecretName", scope),
        Configs=_references(service, "configs", "ConfigName", scope),
        Isolation=service.get("isolation"),
        Sysctls=dict(service.get("sysctls", {})),
        CapabilityAdd=[name for name in add if name != "RESET"],
        CapabilityDrop=[name for name in drop if name not in ("RESET", *add)],
        Ulimits=[
            {"Name": name, "Hard": limit["hard"], "Soft": limit["soft"]}
            for name, limit in sorted(service.get("ulimits", {}).items())
        ],
        OomScoreAdj=service.get("oom_score_adj"),
    ) | omit_none(
        Init=service.get("init"),
        StopGracePeriod=_nanoseconds(service.get("stop_grace_period")),
        Healthcheck=_healthcheck(service.get("healthcheck")),
    )


def _capabilities(service: Section) -> tuple[list[str], list[str]]:
    """Return the capabilities to add and to drop. If both lists have ALL, it is removed from those to drop,
    so that the Engine still drops the ones that are named.
    """
    add, drop = service.get("cap_add", []), service.get("cap_drop", [])
    if "ALL" in map(grammar.normalize_capability, add):
        drop = [name for name in drop if grammar.normalize_capability(name) != "ALL"]
    return grammar.merge_capabilities(add, drop)


def _entrypoint(service: Section) -> list[str]:
    """Return the spec's `Command`. A spec cannot have an empty entrypoint, so a single empty word stands for
    one, and removes the image's.
    """
    if "entrypoint" not in service:
        return []
    return list(service["entrypoint"]) or [""]


def _credentials(service: Section) -> Json | None:
    spec = service.get("credential_spec", {})
    if spec.get("file") and spec.get("registry"):
        raise ComposeError(spec.where, "credential_spec has both `file` and `registry`; keep one")
    if not any(spec.values()):
        return None
    return {"Config": "", "File": spec.get("file", ""), "Registry": spec.get("registry", "")}


def _healthcheck(check: Section | None) -> Json | None:
    if check is None:
        return None
    if check.get("disable"):
        return {"Test": ["NONE"]}
    return omit_empty(
        Test=list(check.get("test", ())),
        Interval=_nanoseconds(check.get("interval")),
        Timeout=_nanoseconds(check.get("timeout")),
        StartPeriod=_nanoseconds(check.get("start_period")),
        StartInterval=_nanoseconds(check.get("start_interval")),
        Retries=check.get("retries"),
    )


def _mounts(service: Section, scope: Scope) -> list[Json]:
    mounts = [_mount(mount, scope) for mount in service.get("volumes", ())]
    if service.get("shm_size"):
        target = "/dev/shm"  # noqa: S108 - a path in the container
        # Files written for Swarm often have both `shm_size` and their own mount there. The mount wins.
        if not any(mount["Target"].rstrip("/") == target for mount in mounts):
            options = {"SizeBytes": service["shm_size"], "Mode": 0o1777}
            mounts.append({"Type": "tmpfs", "Target": target, "TmpfsOptions": options})
    return mounts


def _mount(mount: Section, scope: Scope) -> Json:
    kind = mount.get("type") or "volume"
    source = mount.get("source")
    for options in ("bind", "volume", "tmpfs", "image"):
        if options in mount and options != kind:
            raise ComposeError(mount.where, f"{options} options do not apply to a {kind} mount; remove them")
    if kind == "tmpfs" and source:
        raise ComposeError(mount.where, "a tmpfs mount cannot have a `source`; remove it")
    if kind not in ("volume", "tmpfs") and not source:
        raise ComposeError(mount.where, f"a {kind} mount needs a `source`; add it")
    result = omit_empty(
        Type=kind,
        Source=source,
        Target=mount["target"],
        ReadOnly=mount.get("read_only"),
        Consistency=mount.get("consistency"),
    )
    options = mount.get(kind, {})
    if kind == "volume" and source:
        volume = scope.definition("volumes", source, mount.where)
        result["Source"] = scope.name(source, volume)
        result["VolumeOptions"] = omit_empty(NoCopy=options.get("nocopy"), Subpath=options.get("subpath"))
        if not is_external(volume):
            driver = _driver(volume.get("driver"), volume.get("driver_opts"))
            result["VolumeOptions"] |= omit_empty(Labels=scope.labels(volume), DriverConfig=driver)
    elif kind in mount and kind != "volume":
        result[f"{kind.capitalize()}Options"] = omit_empty(
            Propagation=options.get("propagation"),
            SizeBytes=options.get("size"),
            Mode=options.get("mode"),
            Subpath=options.get("subpath"),
        )
        if field := _BIND_RECURSION.get(options.get("recursive", "")):
            result["BindOptions"][field] = True
    return result


def _references(service: Section, kind: str, name_field: str, scope: Scope) -> list[Json]:
    """Return the service's references to secrets or configs, sorted by name."""
    by_target: dict[str, Json] = {}
    for reference in service.get(kind, ()):
        source = reference["source"]
        target = reference.get("target") or source
        if target in by_target:
            raise ComposeError(reference.where, f"two {kind} have the target {quote(target)}; change one")
        by_target[target] = {
            "File": {
                "Name": target,
                "UID": reference.get("uid") or "0",
                "GID": reference.get("gid") or "0",
                "Mode": reference.get("mode", 0o444),
            },
            name_field: scope.name(source, scope.definition(kind, source, reference.where)),
        }
    return sorted(by_target.values(), key=lambda item: item[name_field])


def _attachments(name: str, service: Section, scope: Scope) -> list[Json]:
    result = []
    for key, attachment in service_networks(service).items():
        target = scope.name(key, scope.definition("networks", key, attachment.where))
        needs_alias = target not in PREDEFINED_NETWORKS and scope.service_name(name) != name
        needs_alias &= attachment.get("use_service_name_alias", True)
        aliases = [*attachment.get("aliases", ()), *([name] if needs_alias else [])]
        options = dict(attachment.get("driver_opts", {})) | addresses.options(attachment)
        result.append(omit_empty(Target=target, Aliases=aliases, DriverOpts=options))
    return sorted(result, key=lambda item: item.get("Target", ""))


def _published(port: Section, service: Section) -> Sequence[int]:
    """Return the ports to publish for an entry of `ports`. From a range, each replica takes one port, as in
    Compose. The daemon replaces the ports that are already in use.
    """
    if not (offered := published_range(port)):
        return [port.get("published", 0)]
    replicas = service.get("deploy", {}).get("replicas", service.get("scale", 1))
    return offered[: 1 if port.get("mode") == "host" else max(replicas, 1)]


def _ports(service: Section) -> list[Json]:
    ports = [
        omit_empty(
            Protocol=port.get("protocol"),
            TargetPort=port["target"],
            PublishedPort=number,
            PublishMode=port.get("mode"),
            HostIP=port.get("host_ip"),
        )
        for port in service.get("ports", ())
        for number in _published(port, service)
    ]
    ports.sort(key=lambda port: port.get("PublishedPort", 0))
    # As in Compose, a published port may be repeated.
    return list({repr(port) if "PublishedPort" in port else id(port): port for port in ports}.values())


def _resources(service: Section, resources: Json) -> Json:
    """Return `deploy.resources`, completed by the service-level keys that mean the same."""

    def amount(section: str, key: str, shortcut: str = "") -> int:
        given = (resources.get(section, {}).get(key), service.get(shortcut))
        values: list[Any] = [value for value in given if value not in (None, "")]
        amounts = {grammar.parse_nano_cpus(value) if key == "cpus" else max(value, 0) for value in values}
        if len(amounts) > 1:
            raise ComposeError(
                service.at(shortcut), f"{shortcut} and deploy.resources.{section}.{key} differ; keep one"
            )
        return max(amounts, default=0)

    generic = (
        item["discrete_resource_spec"]
        for item in resources.get("reservations", {}).get("generic_resources", ())
    )
    limits = omit_empty(
        NanoCPUs=amount("limits", "cpus", "cpus"),
        MemoryBytes=amount("limits", "memory", "mem_limit"),
        Pids=amount("limits", "pids", "pids_limit"),
    )
    reservations = omit_empty(
        NanoCPUs=amount("reservations", "cpus"),
        MemoryBytes=amount("reservations", "memory"),
        GenericResources=[
            {"DiscreteResourceSpec": omit_empty(Kind=item["kind"], Value=item["value"])} for item in generic
        ],
    )
    return omit_none(
        Limits=limits if limits or "limits" in resources else None,
        Reservations=reservations if reservations or "reservations" in resources else None,
    )


def _restart_policy(restart: str, policy: Section | None) -> Json | None:
    if policy is not None:
        return omit_none(
            Condition=policy.get("condition") or None,
            Delay=_nanoseconds(policy.get("delay")),
            MaxAttempts=policy.get("max_attempts"),
            Window=_nanoseconds(policy.get("window")),
        )
    condition, _, attempts = restart.partition(":")
    if condition == "on-failure":
        return {"Condition": condition, "MaxAttempts": int(attempts or 0)}
    return {"Condition": "any"} if condition in ("always", "unless-stopped") else None


def _implied_update(service: Section, deploy: Section) -> Section | None:
    """Return the update settings that the service's `restart` implies, or None.

    A single task with `restart: "no"` may be meant to exit, and its exit would otherwise pause the update.
    That does not apply to a service with a route, which is meant to keep running.
    """
    if routes.label(service) or ROUTES_LABEL in (deploy.get("labels") or ()):
        return None
    is_single = "Replicated" in _mode(deploy) and deploy.get("replicas", service.get("scale", 1)) == 1
    if is_single and service.get("restart") in ("no", "false") and "restart_policy" not in deploy:
        return Section(failure_action="continue")
    return None


def _rollout(config: Section | None) -> Json | None:
    if config is None:
        return None
    return {
        "Parallelism": config.get("parallelism", 1),
        **omit_empty(
            Delay=_nanoseconds(config.get("delay")),
            FailureAction=config.get("failure_action"),
            Monitor=_nanoseconds(config.get("monitor")),
        ),
        "MaxFailureRatio": config.get("max_failure_ratio", 0),
        "Order": config.get("order", ""),
    }


def _mode(deploy: Section) -> Json:
    mode = deploy.get("mode") or "replicated"
    replicas = deploy.get("replicas")
    if mode == "replicated":
        return {"Replicated": omit_none(Replicas=replicas)}
    if mode == "replicated-job":
        return {"ReplicatedJob": omit_none(MaxConcurrent=replicas, TotalCompletions=replicas)}
    if replicas is not None:
        raise ComposeError(
            deploy.at("replicas"),
            f"`replicas` cannot be used with mode {mode}, which runs one task per node; remove it",
        )
    return {"Global" if mode == "global" else "GlobalJob": {}}
