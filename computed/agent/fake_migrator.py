"""Live migration between in-memory hypervisors.

Hypervisors that share a `peers` dictionary transfer the guest as libvirt does. Fake hosts in
different processes have no connection, so the target invents the paused guest.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Protocol

from computed.contract import CRASHED, PAUSED, RUNNING, Domain, MemoryProgress, Migration
from core.errors import Unavailable

MIB = 1 << 20
POLL_S = 0.01


class MovableGuest(Protocol):
    """The attributes of a fake guest that a migration uses."""

    domain: Domain
    power: str
    was_sent: bool
    boots: int
    boot_disks: tuple[str, ...]
    started_us: int
    log: str


class FakeMigrator:
    """In-memory implementation of `computed.contract.Migrator`.

    Attributes:
        never_converges: If True, a transfer lasts until its guest is paused.
        on_step: Called with the name of each step of a transfer. Tests raise errors in it.
    """

    def __init__(self, guests: Mapping[str, MovableGuest], peers: dict[str, FakeMigrator]) -> None:
        self.guests = guests
        self._peers = peers
        self.accepting: dict[str, Callable[[], None]] = {}  # By migration ID.
        self._sending: set[str] = set()
        self.never_converges = False
        self.on_step: Callable[[str], None] = lambda _: None

    @contextlib.asynccontextmanager
    async def accept(
        self,
        domain: Domain,
        migration: Migration,
        on_hand_over: Callable[[], None],
        on_error: Callable[[Exception], None],
    ) -> AsyncIterator[None]:
        del on_error
        self.on_step("accept")
        if migration.source not in self._peers:
            self.guests[domain.server_id].power = PAUSED
        self.accepting[migration.id] = on_hand_over
        try:
            yield
        finally:
            self.accepting.pop(migration.id, None)

    def _check_accepts(self, migration: Migration) -> FakeMigrator | None:
        peer = self._peers.get(migration.target)
        if peer is not None and migration.id not in peer.accepting:
            raise Unavailable("NoTarget", f"host {migration.target} does not accept the guest")
        return peer

    async def send(self, server_id: str, migration: Migration) -> None:
        guest = self.guests[server_id]
        self.on_step("connect")
        self._check_accepts(migration)
        self._sending.add(server_id)
        try:
            while self.never_converges and guest.power == RUNNING:
                await asyncio.sleep(POLL_S)
                self._check_accepts(migration)
        finally:
            self._sending.discard(server_id)
        if guest.power not in {RUNNING, PAUSED}:
            raise Unavailable("NotRunning", "the guest is powered off")
        guest.power = PAUSED
        self.on_step("paused")
        if (peer := self._check_accepts(migration)) is not None:
            copy = peer.guests.get(server_id)
            if copy is None or copy.power in {RUNNING, PAUSED}:
                raise Unavailable("NoTarget", "the target cannot receive the guest")
            copy.power, copy.boots, copy.log = PAUSED, guest.boots, guest.log
            copy.started_us, copy.boot_disks = guest.started_us, guest.boot_disks
        self.on_step("received")
        guest.power, guest.was_sent = CRASHED, True
        self.on_step("sent")

    async def progress(self, server_id: str) -> MemoryProgress:
        if server_id not in self._sending:
            return MemoryProgress()
        total = self.guests[server_id].domain.memory_mb * MIB
        return MemoryProgress(total, total // 2, total // 2)

    async def settle(self, server_id: str) -> bool:
        guest = self.guests.get(server_id)
        return guest is not None and guest.was_sent

    async def hand_over(self, server_id: str, migration: Migration) -> None:
        del server_id
        self.on_step("hand over")
        if (peer := self._check_accepts(migration)) is not None:
            peer.accepting[migration.id]()

    async def activate(self, server_id: str, *, resume: bool) -> None:
        self.on_step("activate")
        guest = self.guests.get(server_id)
        if resume and guest is not None and guest.power == PAUSED:
            guest.power = RUNNING
        self.on_step("activated")
