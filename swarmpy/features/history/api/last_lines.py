"""The last log lines before an event. They are read on request, so purges and opting out apply to them."""

import asyncio
from contextlib import aclosing

from swarmpy.api.context import restricted_user
from swarmpy.features.history.plan import events
from swarmpy.features.history.plan.excerpt import LINES_READ, excerpt
from swarmpy.features.history.streams.log_search import Search
from swarmpy.model.limits import LAST_LOG_LINE_LENGTH
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.kept_logs import Query
from swarmpy.model.streams.records import HOUR, Event
from swarmpy.plan.access.masking import mask_for
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState

TIMEOUT = 8.0
MAX_TASKS = 50
MAX_KILLS = 3
"""Only the newest entries get lines. A task can outlive a kill, so each kill needs a search of its own."""


async def last_lines(
    control: ControlPlane, state: ClusterState, whole: ClusterState, found: list[Event]
) -> dict[Event, list[str]]:
    """Return what the first task of each event wrote in the hour before it. Raises TimeoutError.

    `state` is the user's view, and `whole` has the secrets to mask.
    """
    lines: dict[Event, list[str]] = {}

    async def read(group: list[Event], until: int) -> None:
        by_task = {event.task: event for event in group}
        query = Query(names=tuple(by_task), since=group[0].at - HOUR, until=until, tail=LINES_READ)
        existing = [state.tasks[key] for key in by_task if key in state.tasks]
        masks = {one: mask_for(whole, one.subject.stack, whole.tasks.get(one.task)) for one in group}
        async with (
            Search(control, state, restricted_user(), query) as search,
            aclosing(search.output(existing)) as batches,
        ):
            async for batch in batches:
                for _, source, _, _, data in batch:
                    if event := by_task.get(search.sources[source].task):
                        text = masks[event].apply(data.decode(errors="backslashreplace"))
                        lines.setdefault(event, []).append(text[:LAST_LOG_LINE_LENGTH])

    failures = [event for event in found if event.kind == events.TASK and event.task][-MAX_TASKS:]
    kills = [event for event in found if event.kind == events.MEMORY][-MAX_KILLS:]
    searches = [read([kill], kill.at + SECOND // 2) for kill in kills]
    if failures:
        searches.append(read(failures, failures[-1].at + HOUR))
    async with asyncio.timeout(TIMEOUT):
        await asyncio.gather(*searches)
    return {event: excerpt(output) for event, output in lines.items()}
