"""Keeps routes from serving until a take-over's migrations have completed, so a failed one can be undone."""

import dataclasses
from collections.abc import Mapping

from swarmpy.features.stacks.plan.deploy import Stack
from swarmpy.features.stacks.plan.deploy.model import Remarks
from swarmpy.model.labels import dependencies
from swarmpy.model.specs import ServiceSpec, compact_json, parse_spec, service_view


def ordered(stack: Stack) -> Stack:
    """Make each service with a route, such as Adminer, wait for the jobs that other services wait for.

    One on which another depends is left alone, because a job may need it.
    """
    views = {view.name.lower(): view for view in (service_view(text) for text, _ in stack.services)}
    needed = {name for view in views.values() for name in dependencies.required(view.labels)}
    jobs = {name for view in views.values() for name in _awaited_jobs(view)}
    services = []
    remarks = dict(stack.remarks)
    for text, auth in stack.services:
        view = service_view(text)
        missing = sorted(jobs - _jobs_ahead(views, view))
        if not (view.routes and missing) or view.name.lower() in needed:
            services.append((text, auth))
            continue
        conditions = dependencies.from_labels(view.labels) | dict.fromkeys(missing, dependencies.COMPLETED)
        spec = parse_spec(text)
        spec["Labels"][dependencies.LABEL] = dependencies.to_label(conditions)
        services.append((compact_json(spec), auth))
        note = f"this time it starts after {', '.join(missing)}, so that a failure there can be undone"
        remarks[view.name] = remarks.get(view.name, Remarks()).extended(notes=[note])
    return dataclasses.replace(stack, services=tuple(services), remarks=remarks)


def _awaited_jobs(view: ServiceSpec) -> set[str]:
    """Return the jobs without whose success the service does not start."""
    conditions = dependencies.from_labels(view.labels)
    optional = view.labels.get(dependencies.OPTIONAL_LABEL, "").split(",")
    return {
        name for name in conditions if conditions[name] == dependencies.COMPLETED and name not in optional
    }


def _jobs_ahead(views: Mapping[str, ServiceSpec], view: ServiceSpec) -> set[str]:
    """Return the jobs that the service waits for, directly or through other conditions."""
    queue = [view]
    for current in queue:
        others = (views[name] for name in dependencies.from_labels(current.labels) if name in views)
        queue += [other for other in others if other not in queue]
    return {name for one in queue for name in _awaited_jobs(one)}
