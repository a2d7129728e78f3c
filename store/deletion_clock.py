"""Clock for permanent deletions, which distrusts a forward jump for an hour.

The confirmed time is stored in the cluster, so a process that starts with a wrong clock also
detects the jump.
"""

from __future__ import annotations

import asyncio
import logging

import xxhash

from core.env import Env
from core.errors import RingstackError
from core.jump_safe_clock import JUMP_CONFIRM_S, SECOND_US, JumpSafeClock
from store import names
from store.record import ObjectRecord
from store.register.register_types import NewRecord, Register, StoredRecord
from store.register.registers import Registers

log = logging.getLogger("ringstack.expirer")

TIME_REGISTER = Register(xxhash.xxh3_128_digest(b"certain time"), b"note", 0)
STORE_EVERY_US = 600 * SECOND_US


class DeletionClock:
    """Clock for permanent deletions, which accepts a forward wall clock jump only after an hour.

    Its reading is called the confirmed time.
    """

    def __init__(self, env: Env, registers: Registers) -> None:
        self._env = env
        self._registers = registers
        self._clock: JumpSafeClock | None = None
        self._stored_us = 0
        self._offset_us = 0  # The latest confirmed time minus the monotonic clock at that moment.

    async def now_us(self) -> int:
        """Return the wall clock time (µs), excluding any forward jump of the last hour.

        The result is never later than the wall clock.

        Raises:
            Unavailable: The time stored in the cluster cannot be read.
        """
        wall_us, monotonic_s = self._env.wall_us(), asyncio.get_running_loop().time()
        if self._clock is None:
            self._stored_us = _stored_time_us(await self._registers.read(TIME_REGISTER))
            self._offset_us = self._stored_us - int(monotonic_s * SECOND_US)
            is_near = not self._stored_us or wall_us - self._stored_us < JUMP_CONFIRM_S * SECOND_US
            self._clock = JumpSafeClock(wall_us if is_near else self._stored_us, monotonic_s)
        now_us = self._clock.read_us(wall_us, monotonic_s)
        self._offset_us = max(self._offset_us, now_us - int(monotonic_s * SECOND_US))
        if now_us - self._stored_us >= STORE_EVERY_US:
            await self._store_time(now_us)
        return now_us

    async def lower_bound_us(self) -> int:
        """Return the later of `now_us` and the latest time that is known to have passed.

        Use it as the start of a new period, such as a retention, which a slow wall clock would
        otherwise shorten.

        Raises:
            Unavailable: The stored time cannot be read.
        """
        now_us = await self.now_us()
        return max(now_us, self._offset_us + int(asyncio.get_running_loop().time() * SECOND_US))

    async def _store_time(self, now_us: int) -> None:
        entry = names.object_entry(ObjectRecord(now_us, 0, "", "", {}, (), 0), b"")

        def later(stored: StoredRecord) -> NewRecord | None:
            return entry if _stored_time_us(stored) < now_us else None

        self._stored_us = now_us  # After a failure, retry only when the next update is due.
        try:
            await self._registers.mutate(TIME_REGISTER, later)
        except RingstackError as error:
            log.info("could not record the current time: %s", error.message)


def _stored_time_us(stored: StoredRecord) -> int:
    return names.decode_object(stored.record).modified_us if stored.exists else 0
