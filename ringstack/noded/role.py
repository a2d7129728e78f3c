"""The duties of the primary node, which start and stop as the role moves between nodes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable
from typing import TYPE_CHECKING

from core.env import Env
from core.errors import RingstackError
from core.installation import Installation
from core.rpc.mtls import Trust
from ring.store import RingStore
from ringstack.noded.cluster_state import checkout
from ringstack.noded.cluster_state.lease import FIRST_TERM, Fence
from ringstack.noded.controllers import update_authority_key_forever

if TYPE_CHECKING:
    from ringstack.noded.cluster_state.election import Election

log = logging.getLogger("ringstack.noded")

POLL_S = 0.5

Loops = Iterable[Coroutine[None, None, None]]


class Role:
    """Whether this node is the primary node. `trust` is None outside a cluster."""

    def __init__(self, env: Env, installation: Installation, trust: Trust | None) -> None:
        self._env = env
        self._installation = installation
        self._trust = trust
        self._node = installation.config().node
        self._election: Election | None = None

    def fence(self) -> Fence | None:
        """Return the lease that the primary node's commits require, or None on another node."""
        membership = None if self._trust is None else self._trust.membership()
        if membership is not None and membership.keeper != self._node:
            return None
        if membership is None or not membership.controllers:
            return Fence(self._node, FIRST_TERM)
        term = None if self._election is None else self._election.term
        return None if term is None else Fence(self._node, term)

    async def run_duties(self, duties: Callable[[Fence | None], Loops]) -> None:
        """Run the loops that `duties` returns for the role, and replace them when it changes."""
        while True:
            fence = self.fence()
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(duty) for duty in duties(fence)]
                if self._trust is None:
                    await asyncio.Event().wait()
                while self.fence() == fence:  # noqa: ASYNC110 - a file
                    await asyncio.sleep(POLL_S)
                for task in tasks:
                    task.cancel()
            if (new_fence := self.fence()) is not None:
                log.info("starting the duties of the primary node, in term %d", new_fence.term)
            elif fence is not None:
                log.info("stopped the duties of the primary node")

    async def follow_database(self, on_install: Callable[[], None]) -> None:
        """Wait until high availability is enabled, then follow the rows and join the election."""
        env, installation, trust = self._env, self._installation, self._trust
        assert trust is not None
        while not trust.membership().controllers:  # noqa: ASYNC110 - a file
            await asyncio.sleep(POLL_S)
        async with asyncio.TaskGroup() as group:
            group.create_task(update_authority_key_forever(env, installation, trust))
            while not installation.config().database:  # noqa: ASYNC110 - a file
                await asyncio.sleep(POLL_S)
            # Imports the database library.
            from ringstack.noded.cluster_state.election import Election
            from ringstack.noded.cluster_state.follower import Follower

            self._election = Election(env, installation, trust)
            group.create_task(self._election.run_forever())
            group.create_task(Follower(installation, trust, on_install).run_forever())

    def load_committed_keys(self) -> bool:
        """Install a controller's keyrings from the database, or return False. The call blocks."""
        if not self._installation.config().database:
            return False
        from ringstack.noded.cluster_state import sealed_keys  # Imports the database library.

        try:
            sealed_keys.synchronize(self._installation)
        except (RingstackError, OSError):  # The follower reports the same error.
            return False
        return True

    def stage_returning_devices(self, nodes: set[str]) -> bool:
        """Put the devices of nodes that were declared lost, but are back, into the staged ring.

        The call blocks. Return False if it must be repeated, because staging failed or this is not
        the primary node, which it may become.
        """
        if (fence := self.fence()) is None:
            return False
        rings = RingStore(self._installation.ring)
        try:
            if not (rings.has_draft() and any(lost.node in nodes for lost in rings.draft().lost)):
                return True
            with checkout.change(self._installation, fence) as state:
                state.rings.write_draft(state.rings.draft().with_returned(nodes))
        except (RingstackError, OSError) as error:
            log.warning("failed to stage the returned devices: %s", error)
            return False
        log.warning("devices of nodes declared lost have returned: see `ringstack ring plan`")
        return True
