"""A host's part in live migrations, as source or target (see `computed.migration_protocol`).

Each migration in the desired state has one task, which lasts until the migration leaves the desired
state. No other step touches the guest meanwhile. Nothing is stored: after a restart, a task derives
its state from the hypervisor.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import TypeVar

from computed import migration_protocol as protocol
from computed.agent.nvram import NvramStore
from computed.contract import (
    ABSENT,
    PAUSED,
    RUNNING,
    DesiredHostState,
    DesiredServer,
    Domain,
    Hypervisor,
    MemoryProgress,
    Migration,
    MigrationReport,
    Observed,
)
from core.errors import Refused, RingstackError, describe

log = logging.getLogger("ringstack.compute")
T = TypeVar("T")

PROGRESS_EVERY_S = 0.5
RETRY_S = 0.5


def _reason(error: Exception) -> str:
    return error.message if isinstance(error, RingstackError) else describe(error)


async def _uninterrupted(operation: Awaitable[T]) -> T:
    """Delay a cancellation until an operation has ended, because libvirt would continue it."""
    task = asyncio.ensure_future(operation)
    try:
        return await asyncio.shield(task)
    finally:
        await asyncio.gather(task, return_exceptions=True)


class _Participant:
    """The state that both sides of a migration need. `desired` is the latest desired state."""

    def __init__(
        self, hypervisor: Hypervisor, desired: DesiredServer, on_change: Callable[[], None]
    ) -> None:
        self._hypervisor, self._migrator = hypervisor, hypervisor.migrator
        self._on_change = on_change
        self._woken = asyncio.Event()
        self._server_id = desired.server_id
        self.desired = desired
        self._state, self._fault, self._memory = "", "", MemoryProgress()

    @property
    def migration(self) -> Migration:
        assert self.desired.migration is not None
        return self.desired.migration

    @property
    def _domain(self) -> Domain:
        assert self.desired.domain is not None
        return self.desired.domain

    def report(self) -> MigrationReport:
        return MigrationReport(self.migration.id, self._state, self._fault, self._memory)

    def update(self, desired: DesiredServer) -> None:
        if desired != self.desired:
            self.desired = desired
            self._woken.set()

    async def run(self) -> None:
        raise NotImplementedError

    def _set_state(self, state: str) -> None:
        self._state = state
        self._on_change()

    def _record_fault(self, error: Exception) -> None:
        if not isinstance(error, (RingstackError, OSError)):
            log.error("live migration of server %s failed", self._server_id, exc_info=error)
        elif self._fault != _reason(error):
            log.warning("live migration of server %s: %s", self._server_id, _reason(error))
        self._fault = self._fault or _reason(error)
        self._on_change()

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._woken.clear()
            await self._woken.wait()

    async def _until_done(self, operation: Callable[[], Awaitable[T]]) -> T:
        """Repeat an operation until it succeeds, for example after a restart of libvirtd."""
        while True:
            try:
                return await operation()
            except Exception as error:
                self._record_fault(error)
            await asyncio.sleep(RETRY_S)

    async def _guest(self) -> Observed:
        observed = await self._hypervisor.observe()
        return observed.get(self._server_id) or Observed(self._server_id, ABSENT)


class _Source(_Participant):
    """The side that sends the guest."""

    async def run(self) -> None:
        settle = partial(self._migrator.settle, self._server_id)
        was_sent = await self._until_done(settle)
        if not was_sent and not self.migration.abort:
            self._set_state(protocol.SENDING)
            try:
                await self._send()
            except Exception as error:
                self._record_fault(error)
            was_sent = await self._until_done(settle)
        if was_sent:
            await self._hand_over()
        has_guest = not was_sent and await self._until_done(self._keep_guest)
        outcome = partial(protocol.source_state, was_sent=was_sent, has_guest=has_guest)
        self._set_state(outcome(abort=self.migration.abort))
        await self._wait_until(lambda: self.migration.abort)
        self._set_state(outcome(abort=True))

    async def _send(self) -> None:
        """Copy the guest until the transfer ends, times out or is aborted."""
        guest = await self._guest()
        if guest.power not in {RUNNING, PAUSED}:
            raise Refused("NotRunning", f"the guest is {guest.power}")
        if {*guest.disks, *guest.interfaces} != self.desired.device_ids:
            text = "the guest has not finished attaching or detaching a device"
            raise Refused("DevicesDiffer", text)
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + self.migration.timeout_s
        transfer = asyncio.create_task(self._migrator.send(self._server_id, self.migration))
        try:
            while not (await asyncio.wait([transfer], timeout=PROGRESS_EVERY_S))[0]:
                if self.migration.abort:
                    return
                if loop.time() > deadline_s:
                    raise Refused(
                        "TimedOut",
                        f"the memory was not copied within {self.migration.timeout_s} s; use a "
                        "faster network or force the migration to complete",
                    )
                await self._supervise()
            transfer.result()
        finally:
            transfer.cancel()
            await asyncio.gather(transfer, return_exceptions=True)

    async def _supervise(self) -> None:
        """Update the progress, and pause the guest if the migration must complete."""
        # The guest disappears when the transfer completes, and `send` reports real failures.
        with contextlib.suppress(RingstackError):
            if (memory := await self._migrator.progress(self._server_id)).total:
                self._memory = memory
                if self.migration.force_complete:
                    await self._hypervisor.pause(self._server_id)

    async def _hand_over(self) -> None:
        try:
            await self._migrator.hand_over(self._server_id, self.migration)
        except (RingstackError, OSError) as error:
            log.warning("the API must resume server %s: %s", self._server_id, _reason(error))

    async def _keep_guest(self) -> bool:
        """Resume a guest that the failed transfer has paused; return True if the guest exists."""
        power = (await self._guest()).power
        if power == PAUSED and self.desired.power == RUNNING:
            await self._migrator.activate(self._server_id, resume=True)
        return power in {RUNNING, PAUSED}


class _Target(_Participant):
    """The side that receives the guest."""

    nvram: NvramStore | None = None
    _is_handed_over = _is_activated = False

    def _on_hand_over(self) -> None:
        self._is_handed_over = True
        self._woken.set()

    def _is_decided(self) -> bool:
        return self.migration.phase == protocol.SWITCHED or self.migration.abort

    async def run(self) -> None:
        try:
            await self._receive()
        except Exception as error:
            self._record_fault(error)
            self._set_state(protocol.FAILED)
        await self._wait_until(self._is_decided)
        if self.migration.phase != protocol.SWITCHED:
            self._set_state(await self._until_done(self._refuse))
            await self._wait_until(lambda: self.migration.phase == protocol.SWITCHED)
        if not self._is_activated:
            await self._until_done(self._activate)
        self._set_state(protocol.SETTLED)

    async def _receive(self) -> None:
        """Accept the guest, and resume it if the source hands it over."""
        if self._is_decided():
            return
        if self.migration.phase == protocol.PREPARING:
            await _uninterrupted(self._define())
        elif (await self._guest()).power == RUNNING:
            self._set_state(protocol.RESUMED)
            return
        async with self._migrator.accept(
            self._domain, self.migration, self._on_hand_over, self._record_fault
        ):
            self._set_state(protocol.READY)
            await self._wait_until(lambda: self._is_handed_over or self._is_decided())
            if self._is_handed_over:
                await self._activate()
                if self.desired.power == RUNNING:
                    self._set_state(protocol.RESUMED)

    async def _define(self) -> None:
        await self._hypervisor.destroy(self._server_id)  # A leftover of an earlier move.
        if self.nvram is not None and self._domain.firmware:
            await self.nvram.download(self._server_id)
        await self._hypervisor.define(self._domain)

    async def _activate(self) -> None:
        await self._migrator.activate(self._server_id, resume=self.desired.power == RUNNING)
        self._is_activated = True

    async def _refuse(self) -> str:
        """Remove a copy that has not run, so that no delayed call can resume it.

        The service may still switch on a late report of the source. The agent then starts the
        missing guest, whereas it would leave a stopped guest off.
        """
        power = (await self._guest()).power
        if power == RUNNING:
            return protocol.RESUMED
        if power == PAUSED:
            await _uninterrupted(self._hypervisor.destroy(self._server_id))
        return protocol.REFUSED


class Migrations:
    """The live migrations of one host. `on_change` is called when a report has changed."""

    def __init__(
        self, hypervisor: Hypervisor, nvram: NvramStore | None, on_change: Callable[[], None]
    ) -> None:
        self._hypervisor, self._nvram, self._on_change = hypervisor, nvram, on_change
        self._participants: dict[str, _Participant] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}

    @property
    def server_ids(self) -> Collection[str]:
        """The servers whose guests no other step may touch."""
        return self._participants.keys()

    def report(self, server_id: str) -> MigrationReport | None:
        """Return this host's report on the migration of a server, if there is one."""
        participant = self._participants.get(server_id)
        return None if participant is None else participant.report()

    def reconcile(self, desired: DesiredHostState, busy_ids: Collection[str]) -> None:
        """Start, update and cancel the tasks. A server in `busy_ids` has a step in progress."""
        migrating = {
            server.server_id: server for server in desired.servers if server.migration is not None
        }
        for server_id, participant in list(self._participants.items()):
            server, task = migrating.get(server_id), self._tasks[server_id]
            if server and server.migration and server.migration.id == participant.migration.id:
                participant.update(server)
            elif task.done():
                del self._participants[server_id], self._tasks[server_id]
            elif not task.cancelling():
                task.cancel()
        for server_id in sorted(migrating.keys() - self._participants.keys() - set(busy_ids)):
            self._start(desired.host, migrating[server_id])

    def _start(self, host: str, server: DesiredServer) -> None:
        assert server.migration is not None
        participant: _Participant
        if server.migration.source == host:
            participant = _Source(self._hypervisor, server, self._on_change)
        else:
            participant = target = _Target(self._hypervisor, server, self._on_change)
            target.nvram = self._nvram
        self._participants[server.server_id] = participant
        task = self._tasks[server.server_id] = asyncio.create_task(participant.run())
        task.add_done_callback(lambda _: self._on_change())

    async def close(self) -> None:
        """Cancel all tasks, which fails their transfers."""
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)
        self._participants.clear()
        self._tasks.clear()
