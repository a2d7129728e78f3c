"""Delivery of backlogs to their consumers, at least once and in order."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Mapping, Sequence
from typing import Protocol
from weakref import WeakValueDictionary

from msgspec.structs import replace

from core.env import Env
from core.errors import Forbidden, NotFound, RingstackError, Unavailable
from store.changes import backlog as backlogs
from store.changes.backlog import Address, Backlog, BacklogStatus, Change
from store.changes.backlog_store import BacklogStore

log = logging.getLogger("ringstack.changes")

BATCH_CHANGES = 100
ACCOUNT_CONCURRENCY = 16  # Batches of one account and consumer that a process delivers at a time.
RENEW_S = backlogs.LEASE_US / 3e6


class Requeued(Unavailable):
    """A partial failure, after which the receiver has appended the failed changes again."""


class Receiver(Protocol):
    """The part of a consumer that sends changes to their destinations."""

    async def deliver(self, address: Address, changes: Sequence[Change]) -> None:
        """Store the changes durably in the destination, in order.

        Raises:
            NotFound: The destination does not exist. The changes are dropped.
            Forbidden: The destination denies the container. The changes are dropped.
            Requeued: The changes are acknowledged, and the next delivery is delayed.
            RingstackError: The delivery failed for any other reason, and is repeated.
        """
        ...


class Delivery:
    """One process's deliveries. `receivers` has the consumers for which it delivers, by name."""

    def __init__(
        self, env: Env, store: BacklogStore, process: int, receivers: Mapping[str, Receiver]
    ) -> None:
        self._env = env
        self._store = store
        self._process = process
        self._receivers = receivers
        self._requested: set[Address] = set()
        self._slots: WeakValueDictionary[tuple[str, str], asyncio.Semaphore] = WeakValueDictionary()
        self.tasks: dict[Address, asyncio.Task[None]] = {}

    def start(self, backlog: Backlog | BacklogStatus) -> None:
        """Deliver a backlog in the background, unless another process does or a retry is due later.

        Each backlog has its own task, and each account its own limit, so a slow destination
        delays no other account.
        """
        address = backlog.address
        if address.consumer not in self._receivers:
            return
        if address in self.tasks:
            self._requested.add(address)
        elif backlogs.may_deliver(backlog, self._process, self._env.wall_us()):
            self._requested.add(address)
            self.tasks[address] = asyncio.create_task(self._run(address))

    async def _run(self, address: Address) -> None:
        try:
            while address in self._requested:
                self._requested.remove(address)
                await self._deliver_all(address)
        except RingstackError as error:
            log.info("the delivery of a backlog is postponed: %s", error.message)
        finally:
            self._requested.discard(address)
            del self.tasks[address]

    def _leased(self, backlog: Backlog) -> Backlog:
        return backlogs.leased(backlog, self._process, self._env.wall_us())

    async def _deliver_all(self, address: Address) -> None:
        slots = self._slots.setdefault(
            (address.account, address.consumer), asyncio.Semaphore(ACCOUNT_CONCURRENCY)
        )
        async with slots:
            backlog = await self._store.update(address, self._leased)
        # After a failure, the destination may have room for only a few changes.
        is_cautious = backlog and backlog.error and address.consumer != backlogs.REPLICATION
        limit = 1 if is_cautious else BATCH_CHANGES
        while backlog is not None and backlog.holder == self._process:
            async with slots:
                backlog = await self._deliver_oldest(backlog, limit)
            limit = min(2 * limit, BATCH_CHANGES)

    async def _deliver_oldest(self, source: Backlog, limit: int) -> Backlog | None:
        """Deliver or drop up to `limit` changes, and return the backlog that remains."""
        address, changes = source.address, (await self._store.oldest(source))[:limit]
        count = len(changes) or source.pages[0].count
        drop_reason = "" if changes else "they have expired"
        try:
            if changes:
                await self._send(address, changes)
        except Requeued as error:
            message, end = error.message, source.position + count
            await self._store.update(
                address, lambda backlog: backlogs.acknowledged(backlog, source.id, end)
            )
            now_us = self._env.wall_us()
            return await self._store.update(
                address, lambda backlog: backlogs.postponed(backlog, message, now_us)
            )
        except (NotFound, Forbidden) as error:
            drop_reason = error.message
        except RingstackError as error:
            now_us, message = self._env.wall_us(), error.message
            if not backlogs.has_expired(source, changes[-1], now_us):
                return await self._store.update(
                    address, lambda backlog: backlogs.postponed(backlog, message, now_us)
                )
            drop_reason = f"they have expired after this error: {message}"
        if drop_reason:
            await self._store.request_scan(address)
            self._store.count_dropped(address, count, drop_reason)

        def acknowledge(backlog: Backlog) -> Backlog:
            rest = backlogs.acknowledged(backlog, source.id, source.position + count)
            return self._leased(rest if drop_reason else replace(rest, error="", failures=0))

        return await self._store.update(address, acknowledge)

    async def _send(self, address: Address, changes: Sequence[Change]) -> None:
        """Call the consumer, and renew the lease until it returns."""
        sending = asyncio.create_task(self._receivers[address.consumer].deliver(address, changes))
        try:
            while not (await asyncio.wait([sending], timeout=RENEW_S))[0]:
                # A cancelled request could still arrive, after those of the next lease.
                with contextlib.suppress(Unavailable):
                    await self._store.update(address, self._leased)
            sending.result()
        finally:
            sending.cancel()
