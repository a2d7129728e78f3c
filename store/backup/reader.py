"""Access to the records and object bodies of one backup."""

from __future__ import annotations

import bisect
import contextlib
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from operator import itemgetter

from core.errors import Corrupt, NotFound
from ring.epoch import account_range_id
from store import envelope, names, shards
from store.backup.format import Manifest, PageList, Record, decode_page, decode_page_list
from store.backup.packs import Packs
from store.record import OBJECTS, SPACES, ContainerRecord, Extent, ObjectRecord

ORDERED_BYTES = 400  # The index orders longer names by a hash of their remainder.
PAGE_LISTS_MAX = 8

OnDamage = Callable[[bytes, str], None]  # Receives a range ID and the affected name in the range.


def ranges_of(container: ContainerRecord) -> list[bytes]:
    """Return the IDs of all ranges of a container, including those of an unfinished split."""
    return [
        *(shard.range_id for shard in container.shards),
        *(container.split.children if container.split else ()),
        *(names.container_range(container.incarnation, space) for space in SPACES),
    ]


def container_of(meta: bytes) -> ContainerRecord:
    """Decode the meta of a container's register."""
    return names.decode_container(envelope.decode_envelope(meta).record)


def object_of(record: Record) -> ObjectRecord | None:
    """Decode an object's record, or return None if it only holds the event of a deletion."""
    raw = bytes(envelope.decode_envelope(record.meta).record)
    return None if raw == envelope.NIL else names.decode_object(raw)


class BackupReader:
    """A backup whose packs are indexed. Every method raises Corrupt if it needs a damaged pack."""

    def __init__(self, packs: Packs, manifest: Manifest) -> None:
        self.packs = packs
        self.manifest = manifest
        self._ranges = {each.range_id: each for each in manifest.ranges}
        self._page_lists: dict[bytes, PageList] = {}

    async def pages(self, range_id: bytes, prefix: bytes = b"") -> PageList:
        """Return the pages of a range that may hold names with a prefix."""
        if range_id not in self._ranges:
            return []
        if (pages := self._page_lists.get(range_id)) is None:
            pages = decode_page_list(await self.packs.read(self._ranges[range_id].pages))
            if len(self._page_lists) >= PAGE_LISTS_MAX:
                self._page_lists.clear()
            self._page_lists[range_id] = pages
        prefix = prefix[:ORDERED_BYTES]
        start = bisect.bisect_right(pages, prefix, key=itemgetter(0))
        end = bisect.bisect_right(pages, prefix, key=lambda page: page[0][: len(prefix)])
        return pages[max(0, start - 1) : end]

    async def records(
        self, range_id: bytes, prefix: bytes = b"", on_damage: OnDamage | None = None
    ) -> AsyncIterator[Record]:
        """Yield the records of a range whose names have a prefix.

        With `on_damage`, damaged pages are reported to that function and skipped.
        """

        @contextlib.contextmanager
        def reporting(text: str) -> Iterator[None]:
            try:
                yield
            except Corrupt:
                if on_damage is None:
                    raise
                on_damage(range_id, text)

        pages: PageList = []
        with reporting("(all names)"):
            pages = await self.pages(range_id, prefix)
        for first, page_id in pages:
            records = []
            with reporting(f"{printable(first)} (and up to 63 following names)"):
                records = decode_page(await self.packs.read(page_id))
            for record in records:
                if record.name.startswith(prefix):
                    yield record

    async def _record(self, range_id: bytes, name: str) -> Record:
        for _, page_id in await self.pages(range_id, name.encode()):
            for record in decode_page(await self.packs.read(page_id)):
                if record.name == name.encode():
                    return record
        raise NotFound("NotInBackup", f"the backup does not contain {name}")

    async def container(self, account: str, name: str) -> ContainerRecord:
        """Return the record of a container, or raise NotFound."""
        return container_of((await self._record(account_range_id(account), name)).meta)

    async def object(
        self, container: ContainerRecord, name: str, space: str = OBJECTS
    ) -> tuple[ObjectRecord, bytes]:
        """Return the record and the inline data of an object, or raise NotFound."""
        range_id = names.container_range(container.incarnation, space)
        if container.shards and space == OBJECTS:
            range_id = container.shards[
                shards.shard_index(container.shards, name.encode())
            ].range_id
        stored = await self._record(range_id, name)
        if (record := object_of(stored)) is None:
            raise NotFound("NotInBackup", f"the backup does not contain {name}")
        return record, await self.inline(stored)

    async def inline(self, record: Record) -> bytes:
        """Return the inline data of a record."""
        return await self.packs.read(record.digest) if record.inline is None else record.inline

    async def body(
        self, manifest: Sequence[Extent], start: int, length: int
    ) -> AsyncIterator[bytes]:
        """Yield the bytes [start, start+length) of a body that is stored in blobs."""
        for extent in manifest:
            if (count := min(length, extent.length - start)) > 0:
                for part in extent.blobs(start, count):
                    yield (await self.packs.read(part.blob))[part.start : part.start + part.length]
                length -= count
            start = max(0, start - extent.length)

    async def labels(self, accounts: Mapping[str, str]) -> dict[bytes, str]:
        """Return a path for the range IDs of some accounts, given a label for each account."""
        labels = {}
        for account, label in accounts.items():
            labels[range_id := account_range_id(account)] = label
            async for record in self.records(range_id, on_damage=lambda *_: None):
                if record.name != names.ACCOUNT_NAME:
                    path = f"{label}/{printable(record.name)}"
                    labels.update(dict.fromkeys(ranges_of(container_of(record.meta)), path))
        return labels


def printable(name: bytes) -> str:
    """Return a stored name without the characters that could control a terminal."""
    text = name.decode(errors="replace")
    return text if text.isprintable() else repr(text)
