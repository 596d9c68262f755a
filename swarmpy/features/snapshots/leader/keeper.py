"""Keeps the built-in repository as `placement.plan` wants it: copies directories, and erases them.

Copying happens between snapshots, and stops for one. It is resumed cheaply, since the files never change.
"""

import asyncio
import dataclasses
import logging

from msgspec.structs import replace

from swarmpy.features.snapshots.plan import placement
from swarmpy.features.snapshots.plan.placement import Holdings, holders_of
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.features.snapshots.streams.store import NodeStore, Session
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import PlaceSnapshots, RecordSnapshot
from swarmpy.model.errors import ClusterError
from swarmpy.model.streams.snapshot_store import Holding
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes.saved import is_restored, latest_stored
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.fan_out import poll_interval

logger = logging.getLogger(__name__)

PRESSED_INTERVAL, UNSETTLED_INTERVAL, IDLE_INTERVAL = 3.0, 60.0, 3600.0
"""Seconds between rounds: while a holder's disk is filling, while something is left to do, and otherwise."""
RETENTION_INTERVAL = 15.0
"""Seconds between requests for retention, while a disk stays over its threshold."""


def _concerns(old: ClusterState, new: ClusterState) -> bool:
    tables = ("cluster", "nodes", "volumes", "snapshots")
    return any(getattr(old, name) is not getattr(new, name) for name in tables)


def _situation(state: ClusterState) -> object:
    """Return what a round depends on, other than the nodes' files."""
    nodes = [
        (one.id, is_reachable(one), one.role, one.view.availability, one.description.disk)
        for one in state.nodes
    ]
    alone = (item for item in state.snapshot_placements if item.directory and len(item.holders) == 1)
    homes = [] if placement.is_busy(state) else [placement.homes(state, item.directory) for item in alone]
    return nodes, homes, placement.is_busy(state), is_restored(state)


def _is_pressed(state: ClusterState) -> bool:
    holders = (
        state.nodes.get(key) for item in state.snapshot_placements if item.directory for key in item.holders
    )
    return any(node and is_reachable(node) and node.description.disk for node in holders)


def _is_over(state: ClusterState, holding: Holding) -> bool:
    return holding.used > placement.ceiling(state, holding)


class StoreKeeper:
    """Runs during one term."""

    def __init__(self, leader: LeaderContext) -> None:
        self._leader = leader
        self._store = NodeStore(lambda: leader)
        self._watch = leader.watch(_concerns)
        self._retention_due = 0.0

    async def run(self) -> None:
        """Do a round whenever the situation has changed, which also ends the round before."""
        with self._watch:
            while True:
                situation = _situation(self._watch.read())
                rounds = asyncio.create_task(self._rounds(), name="snapshot-store")
                rounds.add_done_callback(lambda _: self._watch.wake())
                try:
                    while not rounds.done() and _situation(self._watch.read()) == situation:
                        await self._watch.wait()
                    if rounds.done():
                        rounds.result()
                finally:
                    rounds.cancel()
                    await asyncio.wait([rounds])

    async def _rounds(self) -> None:
        while True:
            is_settled = False
            try:
                if _is_pressed(self._leader.state) or not placement.is_busy(self._leader.state):
                    async with self._store.session() as session:
                        is_settled = await self.tend(session)
            except ResticError as error:
                logger.warning("built-in repository not tended: error=%r", str(error))
            if _is_pressed(self._leader.state):
                await asyncio.sleep(poll_interval(self._leader.state, PRESSED_INTERVAL))
            else:
                await asyncio.sleep(IDLE_INTERVAL if is_settled else UNSETTLED_INTERVAL)

    async def tend(self, session: Session) -> bool:
        """Free space first, and then copy. Returns whether nothing is left to do."""
        before = self._leader.state
        holdings = await session.survey(list(before.nodes))
        state = dataclasses.replace(before, at=self._leader.now())
        layout = placement.plan(state, holdings)
        for directory, wanted in layout.holders.items():
            recorded = holders_of(state, directory)
            over = {key for key in recorded if key in holdings and _is_over(state, holdings[key])}
            rest = tuple(key for key in recorded if key in wanted or key not in over)
            if rest != recorded and (not wanted or (directory and holdings.keys() & set(rest))):
                await self._place(state, directory, rest, when_idle=False)
        is_idle = not placement.is_busy(state)
        if is_idle:
            await self._expire(state, holdings)
        await self._erase_unrecorded(session, holdings, layout)
        if not is_idle:
            return False
        is_settled = all(key in holdings for item in state.snapshot_placements for key in item.holders)
        for directory, wanted in layout.holders.items():
            try:
                await self._copy(session, directory, wanted, holdings)
            except (ResticError, ClusterError) as error:
                logger.warning("snapshots not copied: directory=%s error=%r", directory, str(error))
                is_settled = False
        await self._erase_unrecorded(session, holdings, layout)
        if any(any(share.sizes) and share.used > share.ceiling for share in layout.shares):
            await self._request_retention()
        return is_settled

    async def _place(
        self, state: ClusterState, directory: str, holders: tuple[str, ...] | None, *, when_idle: bool = True
    ) -> None:
        previous = holders_of(state, directory)
        command = PlaceSnapshots(directory=directory, previous=previous, holders=holders, when_idle=when_idle)
        await self._leader.submit(command)
        logger.info("snapshots placed: directory=%s nodes=%s", directory, ",".join(holders or ()))

    async def _expire(self, state: ClusterState, holdings: Holdings) -> None:
        """Delete the records of directories without snapshots, and all once a retired repository expires."""
        built_in = state.cluster.built_in if state.cluster else None
        retired_at = built_in.retired_at if built_in else 0
        has_expired = 0 < retired_at < state.at - placement.LIFETIME and not state.restoring_volumes()
        for item in state.snapshot_placements:
            copies = [holdings[key].copies.get(item.directory) for key in item.holders if key in holdings]
            is_empty = 0 < len(copies) == len(item.holders) and not any(
                one and one.snapshots for one in copies
            )
            is_lost = not copies and not any(key in state.nodes for key in item.holders)
            is_unused = is_lost and item.updated_at < state.at - placement.LIFETIME
            if has_expired or is_unused or (is_empty and item.directory and not is_restored(state)):
                await self._place(state, item.directory, None)

    async def _copy(
        self, session: Session, directory: str, wanted: tuple[str, ...], holdings: Holdings
    ) -> None:
        """Bring the wanted holders up to date, and record them."""
        state = self._leader.state
        recorded = holders_of(state, directory)
        if not recorded and not is_restored(state):
            return
        live = placement.sources(state, directory, holdings)
        if holdings.keys().isdisjoint(recorded) or not set(live) & set(recorded):
            await self._place(state, directory, live)
            state = self._leader.state
        differ = len({holdings[key].copies[directory].size for key in live}) > 1
        for key in wanted:
            if key in holdings and (key not in live or differ):
                await session.mirror(state, directory, state.nodes[key])
        if set(wanted) != set(holders_of(state, directory)):
            await self._place(state, directory, wanted)

    async def _erase_unrecorded(self, session: Session, holdings: Holdings, layout: placement.Layout) -> None:
        """Erase the copies on nodes that are not holders. A useful one goes only for lack of room."""
        state = self._leader.state
        for key, holding in holdings.items():
            for directory in list(holding.copies):
                recorded = holders_of(state, directory)
                present = [one for one in recorded if one in holdings]
                is_spare = not is_restored(state) and (not recorded or len(present) >= placement.COPIES)
                is_wanted = key in recorded or (recorded and key in layout.holders.get(directory, (key,)))
                if key in state.nodes and not is_wanted and (is_spare or _is_over(state, holding)):
                    await session.erase(state, directory, [key])
                    del holding.copies[directory]

    async def _request_retention(self) -> None:
        now = asyncio.get_running_loop().time()
        if now >= self._retention_due and (run := latest_stored(self._leader.state)):
            self._retention_due = now + RETENTION_INTERVAL
            await self._leader.submit(RecordSnapshot(snapshot=replace(run, retention="pending")))
