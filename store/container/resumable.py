"""Writes to a container's ranges that resume after a fence, instead of failing.

A split or a change of versioning raises the stage of all ranges of a container, at any moment.
Every write for a client must therefore go through this module. The resumed write finds out from
the record's lineage whether its interrupted accept took effect.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from core.errors import NotFound
from objectd import wire
from store import envelope
from store.container.containers import ContainerHandle, Containers
from store.record import ObjectName
from store.register.mutation_attempt import Attempt, container_changed
from store.register.register_types import Decide, MutationResult, NewRecord, Register
from store.register.registers import Registers

T = TypeVar("T")


class ResumableWrites:
    """One process's writer of the registers that belong to containers.

    Each method raises the errors of `Registers.mutate` except Stale, and NotFound if the container
    does not exist.
    """

    def __init__(self, registers: Registers, containers: Containers) -> None:
        self._registers = registers
        self._containers = containers

    async def mutate(
        self, where: ObjectName, decide: Decide, *, needs_inline: bool = False
    ) -> MutationResult:
        """Atomically replace a record with `decide(current)`."""

        def use(handle: ContainerHandle, attempt: Attempt) -> Awaitable[MutationResult]:
            register = handle.register(where.name.encode(), where.space)
            return self._registers.mutate(
                register, decide, needs_inline=needs_inline, attempt=attempt
            )

        return await self.run(where, use)

    async def run(
        self,
        where: ObjectName,
        use: Callable[[ContainerHandle, Attempt], Awaitable[T]],
        request_id: bytes = b"",
    ) -> T:
        """Call `use` with each new handle. It must pass the attempt to `Registers.mutate`."""
        attempt = Attempt(wire.WANT_META, request_id, resumable=True)
        return await self._resume(
            where.account,
            where.container,
            lambda handle: use(handle, attempt),
            lambda: attempt.sent,
        )

    async def discard(self, account: str, container: str, keys: Sequence[str], space: str) -> None:
        """Replace records with tombstones without reading them; see `Store.discard_objects`."""
        attempts: dict[bytes, Attempt] = {}

        async def use(handle: ContainerHandle) -> None:
            by_range: dict[bytes, list[Register]] = {}
            for key in keys:
                register = handle.register(key.encode(), space)
                by_range.setdefault(register.range_id, []).append(register)
            for registers in by_range.values():
                for start in range(0, len(registers), wire.ACCEPTS_MAX):
                    batch = registers[start : start + wire.ACCEPTS_MAX]
                    await self._registers.overwrite(batch, NewRecord(envelope.NIL), attempts)

        await self._resume(account, container, use, lambda: bool(attempts))

    async def _resume(
        self,
        account: str,
        container: str,
        use: Callable[[ContainerHandle], Awaitable[T]],
        has_sent: Callable[[], bool],
    ) -> T:
        """Call `use` as `Containers.with_handle` does, for a write that resumes after a fence.

        Once the write has sent an accept, only the same container can show its outcome. It fails
        with UnknownOutcome if that container has been deleted.
        """
        incarnation = b""

        def use_same(handle: ContainerHandle) -> Awaitable[T]:
            nonlocal incarnation
            if handle.record.incarnation != incarnation and has_sent():
                raise container_changed()
            incarnation = handle.record.incarnation
            return use(handle)

        try:
            return await self._containers.with_handle(account, container, use_same)
        except NotFound as error:
            if error.code == "NoSuchContainer" and has_sent():
                raise container_changed() from None
            raise
