"""The loop in which a controller renews the lease, or takes over an expired one.

The rules are in `ringstack.noded.cluster_state.lease`.
"""

from __future__ import annotations

import asyncio
import logging

from core.env import Env
from core.errors import Conflict
from core.installation import Installation
from core.rpc.mtls import Trust
from core.sql.database import Connection
from ringstack.noded import certificate_authority
from ringstack.noded.cluster_state import checkout, state_rows
from ringstack.noded.cluster_state.lease import ExpiryWatch, Fence, Lease
from ringstack.noded.cluster_state.poller import Poller
from ringstack.noded.controllers import can_sign, query_status

log = logging.getLogger("ringstack.noded")

RENEW_AFTER_US = 2_000_000
PROBE_S = 1.0


class Election:
    """One node's part in the election of the primary node.

    Attributes:
        term: The term in which this process holds the lease, or None. A database outage does not
            end the term, because no other node can start one meanwhile.
    """

    def __init__(self, env: Env, installation: Installation, trust: Trust) -> None:
        self.term: int | None = None
        self._env = env
        self._installation = installation
        self._trust = trust
        self._node = installation.config().node
        self._poller = Poller(installation, "check the lease of the primary node")
        self._watch = ExpiryWatch()

    async def run_forever(self) -> None:
        """Take part while this node is a controller, until cancelled."""
        await self._poller.run_forever(self._step)

    async def _step(self) -> None:
        if not can_sign(self._installation, self._trust.membership()):
            self.term = None
            return
        is_watching = False
        try:
            lease, now_us = await self._poller.read(_read)
            if lease.holder == self._node:
                if lease.term != self.term or abs(now_us - lease.renewed_us) >= RENEW_AFTER_US:
                    await self._renew()
                return
            self.term = None
            if lease.is_expired(now_us):
                is_watching = await self._watch_expired()
        finally:
            if not is_watching:
                self._watch.reset()

    async def _renew(self) -> None:
        async def renew(db: Connection, now_us: int) -> Lease:
            lease = (await state_rows.require_lease(db)).renewed(self._node, self.term, now_us)
            await state_rows.write_lease(db, lease)
            return lease

        lease = await self._poller.write(renew)
        self.term = lease.term if lease.holder == self._node else None

    async def _watch_expired(self) -> bool:
        """Observe an expired lease and take it over when allowed. Return True to keep watching."""
        lease, now_us = await self._poller.write(_confirm)
        if not lease.is_expired(now_us):
            return False
        now_s = asyncio.get_running_loop().time()
        holder = self._trust.membership().member(lease.holder)
        status = holder and await query_status(self._env, self._installation, holder, PROBE_S)
        if not self._watch.may_take_over(lease, now_s, holder_responds=status is not None):
            return True
        try:
            await asyncio.to_thread(take_over, self._installation, lease)
        except Conflict as error:
            log.info("did not take over from primary node %s: %s", lease.holder, error.message)
            return False
        log.warning("took over from primary node %s, whose lease has expired", lease.holder)
        await self._renew()
        return False


async def _read(db: Connection, now_us: int) -> tuple[Lease, int]:
    return await state_rows.require_lease(db), now_us


async def _confirm(db: Connection, now_us: int) -> tuple[Lease, int]:
    return await state_rows.confirm(db), now_us


@checkout.retried
def take_over(installation: Installation, expired: Lease) -> None:
    """Commit a list that names this node as the primary node, which also assigns it the lease.

    Raises:
        Conflict: The lease has changed since it was read.
        Refused: This node is not a controller.
        Unavailable: The database failed.
    """
    with checkout.change(installation, Fence(*expired)) as state:
        old = state.membership()
        membership = old.with_controllers(old.controllers, keeper=installation.config().node)
        signed = certificate_authority.sign(installation.identity, membership)
        certificate_authority.store_membership(state.identity, signed)
