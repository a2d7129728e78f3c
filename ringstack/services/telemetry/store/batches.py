"""Archive on the ring of the signed measurement batches that hosts sent.

The archive makes it possible to prove later which values were measured.

Each batch is first stored as a separate object. Once there are many, they are joined into one
object. Expired batches are deleted. Any number of processes may do this concurrently and may crash
at any time: a batch may be duplicated temporarily, but is never lost.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import re
from collections import deque
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import NamedTuple
from urllib.parse import quote, unquote

import msgspec

from core.decoding import DECODE_ERRORS
from core.env import Env
from core.errors import Conflict, Corrupt, NotFound, PreconditionFailed, RingstackError
from core.telemetry.batches import digest
from ringstack.services.telemetry.contract import SignedBatch
from store.concurrent import map_concurrently
from store.contract import Store
from store.log_objects import StoreObjects

log = logging.getLogger("ringstack.meter")

ACCOUNT = ".batches"  # Has one container per host.
NEW, JOINED = "new/", "joined/"
POLL_INTERVAL_S = 900.0
JOINED_MIN, JOINED_MAX = 240, 1440
JOINED_BYTES_MAX = 32 << 20
OVERLAPPING_MAX = 3  # A host resends its last batch, and two processes may join the same batches.
LIST_PAGE_SIZE = 1000
CONCURRENCY = 8
SECOND_US = 1_000_000
NAME = re.compile(r"[0-9a-f]{12}-[0-9a-f]{16}-[0-9a-f]{16}")


class Label(NamedTuple):
    """The fields in the object name of a batch. Names sort in numeric order."""

    number: int
    taken_us: int
    digest: str

    @property
    def name(self) -> str:
        """The object name of the batch, without a prefix."""
        return f"{self.number:012x}-{self.taken_us:016x}-{self.digest}"

    @classmethod
    def parse(cls, name: str) -> Label:
        """Parse an object name, raising Corrupt if it is not a batch name."""
        base_name = name.rpartition("/")[2]
        if not NAME.fullmatch(base_name):
            raise Corrupt("BadBatches", f"{name!r} is not a valid batch name")
        number, taken_us, digest_prefix = base_name.split("-")
        return cls(int(number, 16), int(taken_us, 16), digest_prefix)


class RingBatches:
    """The archive of signed batches on the ring."""

    def __init__(self, env: Env, store: Store) -> None:
        self._env = env
        self._objects = StoreObjects(store, ACCOUNT)
        self._keep_s = 0  # Retention specified by the most recent batch.

    async def store(self, batch: SignedBatch) -> None:
        """Store a batch idempotently.

        Raises:
            Unavailable: The store is unreachable.
            Full: The store has no free space.
        """
        self._keep_s = batch.keep_s
        container = quote(batch.host, safe="")
        digest_prefix = digest(batch.raw)[:8].hex()
        name = NEW + Label(batch.number, batch.taken_us, digest_prefix).name
        try:
            await self._objects.add(container, name, batch.raw, "batch")
        except NotFound:
            await self._objects.create_container(container, None)
            await self.store(batch)
        except PreconditionFailed:
            log.debug("received a duplicate batch")

    # -- Reading ----------------------------------------------------------------------------------

    async def hosts(self) -> list[str]:
        """Return the hosts that have archived batches."""
        containers: list[str] = []
        while page := await self._objects.volumes(
            containers[-1] if containers else "", LIST_PAGE_SIZE
        ):
            containers += page
        return [unquote(container) for container in containers]

    async def read(self, host: str, since_us: int = 0) -> AsyncIterator[tuple[Label, bytes]]:
        """Yield the batches of a host in order, starting at approximately `since_us`.

        A batch that is stored twice is yielded once.

        A damaged batch is yielded with an empty body, so that it is reported and does not hide
        later batches.
        """
        container = quote(host, safe="")
        # List the new batches first, so that any that are joined meanwhile appear in the second
        # listing.
        new = [object_name.removeprefix(NEW) async for object_name in self._names(container, NEW)]
        joined = [object_name async for object_name in self._names(container, JOINED)]
        before = sum(Label.parse(after).taken_us < since_us for after in joined[1:])
        # Compare sets of names, because the last name alone may have been tampered with.
        recent_names = deque[set[str]](maxlen=OVERLAPPING_MAX)
        async for batch in self._read_joined(container, joined[before:], recent_names):
            yield batch
        unjoined = set[str]()
        recent_names.append(unjoined)
        for batch_name in new:
            if (
                any(batch_name in names for names in recent_names)
                or Label.parse(batch_name).taken_us < since_us
            ):
                continue
            try:
                raw = await self._body(container, NEW + batch_name)
            except NotFound:
                later = [
                    name async for name in self._names(container, JOINED) if name not in joined
                ]
                joined += later
                async for batch in self._read_joined(container, later, recent_names):
                    yield batch
                continue
            except Corrupt as error:
                log.error("a batch of %s is damaged: %s", container, error.message)
                raw = b""
            unjoined.add(batch_name)
            yield Label.parse(batch_name), raw

    async def _read_joined(
        self, container: str, joined: Sequence[str], recent_names: deque[set[str]]
    ) -> AsyncIterator[tuple[Label, bytes]]:
        """Yield the signed batches in the `joined` objects, each of which holds many batches.

        Batches named in `recent_names` were already yielded and are skipped.
        """
        for name in joined:
            try:
                batches = await self._read_joined_object(container, name)
            except Corrupt as error:
                log.error("batches of %s are damaged: %s", container, error.message)
                batches = [(name.removeprefix(JOINED), b"")]
            for batch_name, raw in batches:
                if not any(batch_name in names for names in recent_names):
                    yield Label.parse(batch_name), raw
            recent_names.append({batch_name for batch_name, _ in batches})

    async def _names(self, container: str, prefix: str) -> AsyncIterator[str]:
        after = ""
        while names := await self._objects.names(container, prefix, after, LIST_PAGE_SIZE):
            after = names[-1]
            for name in names:
                yield name

    async def _body(self, container: str, name: str) -> bytes:
        piece = await self._objects.find(container, name)
        return bytes(await self._objects.read(piece, 0, piece.size))

    async def _read_joined_object(self, container: str, name: str) -> list[tuple[str, bytes]]:
        """Return the names and bodies of the batches in a joined object, or raise Corrupt."""
        body = await self._body(container, name)
        try:
            batches = msgspec.msgpack.decode(body, type=list[tuple[str, bytes]])
        except DECODE_ERRORS as error:
            raise Corrupt("BadBatches", f"{name} of {container} cannot be read: {error}") from None
        for batch_name, _ in batches:
            Label.parse(batch_name)
        return batches

    # -- Maintenance ------------------------------------------------------------------------------

    async def run(self) -> None:
        """Periodically join new batches and delete expired ones, forever."""
        while True:
            await asyncio.sleep(POLL_INTERVAL_S * (1 + self._env.random()))
            try:
                for host in await self.hosts():
                    while await self.join(quote(host, safe="")):
                        pass
                    await self.purge_expired(quote(host, safe=""))
            except RingstackError as error:
                log.warning(
                    "compaction of signed batches failed and will be retried: %s", error.message
                )

    async def join(self, container: str) -> bool:
        """Combine a host's individually stored batches into one object, and delete the originals.

        Return False without any change if there are fewer than `JOINED_MIN` such batches.
        """
        names = [object_name async for object_name in self._names(container, NEW)][:JOINED_MAX]
        if len(names) < JOINED_MIN:
            return False
        bodies = await map_concurrently(
            names, partial(self._body, container), concurrency=CONCURRENCY
        )
        batches: list[tuple[str, bytes]] = []
        size = 0
        for name, raw in zip(names, bodies, strict=True):
            size += len(raw)
            if batches and size > JOINED_BYTES_MAX:
                break
            batches.append((name.removeprefix(NEW), raw))
        joined_name = JOINED + batches[0][0]
        try:
            await self._objects.add(
                container, joined_name, msgspec.msgpack.encode(batches), "batches"
            )
        # Another process joined these batches, and may have crashed before deleting the originals.
        except PreconditionFailed:
            batches = await self._read_joined_object(container, joined_name)
        await self._remove(container, [NEW + name for name, _ in batches])
        return True

    async def purge_expired(self, container: str) -> None:
        """Delete the objects created by `join` whose batches are all past the retention period.

        If a host's newest batch has expired too, delete all of its batches and its container.
        """
        if not self._keep_s:
            return
        cutoff_us = self._env.wall_us() - self._keep_s * SECOND_US
        new = [object_name async for object_name in self._names(container, NEW)]
        joined = [object_name async for object_name in self._names(container, JOINED)]
        if await self._is_retired(container, new, joined, cutoff_us):
            await self._remove(container, [*joined, *new])
            try:
                await self._objects.drop(container)
            except Conflict:
                log.info("host %s has sent batches again", container)
            return
        old = [
            name
            for name, after in itertools.pairwise(joined)
            if Label.parse(after).taken_us < cutoff_us
        ]
        await self._remove(container, old)

    async def _is_retired(
        self, container: str, new: Sequence[str], joined: Sequence[str], cutoff_us: int
    ) -> bool:
        if any(Label.parse(name).taken_us >= cutoff_us for name in (*new, *joined)):
            return False
        try:
            last = await self._read_joined_object(container, joined[-1]) if joined else []
        except Corrupt as error:
            log.warning("expired batches of %s are damaged: %s", container, error.message)
            return True
        return all(Label.parse(name).taken_us < cutoff_us for name, _ in last)

    async def _remove(self, container: str, names: Sequence[str]) -> None:
        await map_concurrently(
            names, partial(self._objects.remove, container), concurrency=CONCURRENCY
        )
