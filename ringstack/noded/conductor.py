"""Ring changes in the node daemon.

The primary node drives each change, and every node follows the throttle.
"""

from __future__ import annotations

import asyncio
import logging

from core.env import Env
from core.errors import Conflict, Corrupt, RingstackError
from core.installation import Installation
from ring.epoch import Epoch
from ring.goal import Goal
from ring.store import RingStore
from ringstack.noded.cluster_state.checkout import change, retried
from ringstack.noded.cluster_state.lease import Fence
from store.rebalance.conductor import Conductor, Progress
from store.repair.agent import Agent

log = logging.getLogger("ringstack.rebalance")

ACTIVE_EVERY_S = 0.5
IDLE_EVERY_S = 1.0


class RingFiles:
    """The files in this machine's ring directory that hold the state of a ring change.

    With high availability they are a cache. Each change is then checked against the database, and
    committed only while the lease matches `fence`.
    """

    def __init__(self, env: Env, installation: Installation, fence: Fence | None = None) -> None:
        self._env = env
        self._installation = installation
        self._fence = fence
        self._store = RingStore(installation.ring)
        self._built: tuple[Epoch, Goal] | None = None  # The last result of `next_epoch`.
        self._newest: Epoch | None = None

    def newest(self) -> Epoch:
        """Return the newest epoch on disk, raising Corrupt if there is none."""
        numbers = self._store.numbers()
        if self._newest is None or not numbers or numbers[-1] != self._newest.number:
            self._newest = self._store.current()
        if self._newest is None:
            raise Corrupt("NoRing", f"there is no valid ring in {self._store.directory}")
        return self._newest

    async def publish(self, epoch: Epoch) -> None:
        """Store the successor of the newest epoch durably.

        Raises:
            OSError: The file cannot be written.
            Conflict: The ring, the target or the lease has changed since the epoch was built.
            Unavailable: The database failed.
        """
        goal = self._built[1] if self._built is not None and self._built[0] is epoch else None
        await asyncio.to_thread(self._publish, epoch, goal)

    @retried
    def _publish(self, epoch: Epoch, goal: Goal | None) -> None:
        with change(self._installation, self._fence) as state:
            current = state.rings.current()
            is_successor = current is not None and epoch.number == current.number + 1
            is_wanted = goal is None or (
                goal == state.rings.goal() and not state.rings.throttle().paused
            )
            if not (is_successor and is_wanted):
                raise Conflict("OtherRing", f"epoch {epoch.number} is based on an outdated state")
            state.rings.publish(epoch)

    def store(self, epoch: Epoch) -> None:
        """Store an epoch that was received from another node.

        Raises:
            OSError: The file cannot be written.
            Conflict: The epoch conflicts with a stored one.
        """
        self._store.store(epoch)

    @property
    def active(self) -> bool:
        """True if the operator has applied a target ring that is not yet reached."""
        return self._store.goal() is not None

    @property
    def paused(self) -> bool:
        """True if data movement is paused."""
        return self._store.throttle().paused

    @property
    def aborting(self) -> bool:
        """True if the ring change was aborted and is being reverted."""
        goal = self._store.goal()
        return goal is not None and goal.back

    @property
    def goal_devices(self) -> set[int] | None:
        """The IDs of the devices with weight in the target ring, or None without a target."""
        goal = self._store.goal()
        if goal is None:
            return None
        return {device.id for device in goal.draft.devices if device.weight > 0}

    async def next_epoch(self) -> Epoch | None:
        """Return the next epoch towards the target ring, or None if there is none.

        Reaching the target also clears it.
        """
        goal = self._store.goal()
        if goal is None:
            return None
        newest = self.newest()

        def build() -> Epoch | None:
            # Imports numpy, which only a ring change needs.
            from ring.build import next_epoch

            return next_epoch(goal.draft.as_wide_as(newest), newest)

        epoch = await self._env.offload(build)
        if epoch is None:
            if await asyncio.to_thread(self._end_goal, goal, newest.number):
                log.info("the ring reached its target at epoch %d", newest.number)
        else:
            self._built = epoch, goal
        return epoch

    @retried
    def _end_goal(self, goal: Goal, number: int) -> bool:
        with change(self._installation, self._fence) as state:
            # A new target may be set concurrently.
            if state.rings.goal() != goal or max(state.rings.numbers()) != number:
                return False
            state.rings.end_goal()
        return True


async def conduct(conductor: Conductor) -> None:
    """Run the steps of any ring change in progress, in an endless loop that logs failures."""
    last: Progress | None = None
    while True:
        try:
            last = await conductor.step()
        except (RingstackError, OSError) as error:
            log.warning("cannot advance the ring change: %s", error)
        if last is None or last.idle:
            await asyncio.sleep(IDLE_EVERY_S)
        else:
            await asyncio.sleep(max(ACTIVE_EVERY_S, last.pause_s))


async def follow_throttle(store: RingStore, agent: Agent) -> None:
    """Apply the operator's pause and rate limit to the repair agent, forever."""
    while True:
        try:
            throttle = store.throttle()
            agent.moving = not throttle.paused
            agent.throttle.limit_bytes_s = float(throttle.rate_bytes_s) or None
        except RingstackError as error:
            log.warning("%s", error.message)
        await asyncio.sleep(IDLE_EVERY_S)
