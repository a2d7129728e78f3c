"""Time-limited freezes of guest file systems, for application-consistent snapshots.

A frozen guest blocks on every write, so the thaw must not depend on the control plane. Each
freeze is a lease: the host agent thaws the guest when the lease expires, and retries until the
thaw succeeds. A marker file per frozen guest lets a restarted agent finish the job.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from computed.contract import Hypervisor
from core.errors import NotFound, RingstackError, Unavailable
from core.real import write_durably

log = logging.getLogger("ringstack.compute")

LEASE_S = 120.0
RETRY_S, RETRY_MAX_S = 1.0, 60.0
MARKER_SUFFIX = ".frozen"


@dataclass
class _Lease:
    """The record of a time-limited freeze of one guest's file systems.

    An empty `lease_id` means that the freeze can no longer be relied on for a snapshot, but the
    guest may still be frozen and must be thawed.
    """

    lease_id: str
    file_systems: int
    expiry: asyncio.Task[None]


class Freezer:
    """The freeze leases of the guests of one agent process.

    `hypervisor_of` returns the hypervisor of a server or raises NotFound. `directory` holds the
    marker files; pass None if the guests do not outlive the process.
    """

    def __init__(
        self, hypervisor_of: Callable[[str], Hypervisor], directory: Path | None = None
    ) -> None:
        self._hypervisor_of = hypervisor_of
        self._directory = directory
        self._leases: dict[str, _Lease] = {}
        self._locks = defaultdict[str, asyncio.Lock](asyncio.Lock)

    def recover(self) -> None:
        """Start to thaw the guests that an earlier agent process left frozen."""
        for marker in self._directory.glob(f"*{MARKER_SUFFIX}") if self._directory else ():
            self._schedule_thaw(marker.stem, 0.0)

    async def freeze(self, server_id: str, lease_id: str) -> None:
        """Freeze a guest for at most LEASE_S seconds. Repeating a live `lease_id` does nothing.

        Raises NotFound for an unknown server and Unavailable if the guest was not frozen.
        """
        hypervisor = self._hypervisor_of(server_id)
        async with self._locks[server_id]:
            if (lease := self._leases.get(server_id)) is not None:
                if lease.lease_id == lease_id:
                    return
                await self._try_thaw(server_id)
            self._write_marker(server_id)
            try:
                count = await hypervisor.freeze(server_id)
            except BaseException:
                # After a timeout the guest agent may still complete the command.
                self._schedule_thaw(server_id, 0.0)
                raise
            self._schedule_thaw(server_id, LEASE_S, lease_id, count)

    async def thaw(self, server_id: str, lease_id: str) -> bool:
        """Thaw a guest, and return True if it stayed frozen since `freeze` with `lease_id`.

        If `lease_id` is not the guest's current lease, do nothing and return False. If the guest
        agent does not respond, return False and retry the thaw in the background.
        """
        async with self._locks[server_id]:
            lease = self._leases.get(server_id)
            if lease is None or lease.lease_id != lease_id:
                return False
            # If this call is cancelled or fails, the retries take over.
            self._schedule_thaw(server_id, RETRY_S)
            thawed = await self._try_thaw(server_id)
            # A guest that rebooted during the lease has nothing to thaw.
            return thawed is not None and thawed >= lease.file_systems

    async def close(self) -> None:
        """Try once to thaw every frozen guest.

        If a thaw fails, the guest's marker file stays on disk, so that `recover` retries the thaw
        when the agent next starts.
        """
        for server_id in list(self._leases):
            async with self._locks[server_id]:
                await self._try_thaw(server_id)
        for lease in self._leases.values():
            lease.expiry.cancel()

    def _write_marker(self, server_id: str) -> None:
        if self._directory is None:
            return
        try:
            write_durably(self._directory / f"{server_id}{MARKER_SUFFIX}", b"")
        except OSError as error:
            raise Unavailable("NoMarker", f"the host cannot record the freeze: {error}") from None

    def _schedule_thaw(
        self, server_id: str, delay_s: float, lease_id: str = "", file_systems: int = 0
    ) -> None:
        if (earlier := self._leases.get(server_id)) is not None:
            earlier.expiry.cancel()
        expiry = asyncio.create_task(self._thaw_after(server_id, delay_s))
        self._leases[server_id] = _Lease(lease_id, file_systems, expiry)

    async def _thaw_after(self, server_id: str, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        backoff_s = RETRY_S
        while True:
            async with self._locks[server_id]:
                if await self._try_thaw(server_id) is not None:
                    return
            await asyncio.sleep(backoff_s)
            backoff_s = min(2 * backoff_s, RETRY_MAX_S)

    async def _try_thaw(self, server_id: str) -> int | None:
        """Return the number of thawed file systems, or None if the guest may still be frozen."""
        lease = self._leases.get(server_id)
        if lease is None:
            return 0
        lease.lease_id = ""
        try:
            count = await self._hypervisor_of(server_id).thaw(server_id)
        except NotFound:
            count = 0
        except RingstackError as error:
            log.warning("could not thaw server %s, will retry: %s", server_id, error.message)
            return None
        del self._leases[server_id]
        if lease.expiry is not asyncio.current_task():
            lease.expiry.cancel()
        if self._directory is not None:
            (self._directory / f"{server_id}{MARKER_SUFFIX}").unlink(missing_ok=True)
        return count
