"""In-memory, fault-free executable specification of `store.contract.Store`.

It is the reference model for the contract suite and the backing store for the S3 and Swift API unit
tests.
"""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import sys
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import NamedTuple

import msgspec

from core.env import Buffer
from core.errors import Conflict, NotFound, PreconditionFailed, Refused, RingstackError
from ring.policy import Policy
from store.contract import (
    PRUNE_VERSIONS_MAX,
    AttributeChange,
    Change,
    Check,
    Choose,
    Deleted,
    Finish,
    VersionDelete,
)
from store.history import version_order
from store.history.versions import is_removed_by_expiry, only_versions
from store.names import check_names, version_summary
from store.object_lock import (
    check_change,
    check_removal,
    check_self_contained,
    is_locked,
    with_default,
)
from store.record import (
    OBJECTS,
    PARTS,
    AccountInfo,
    AccountRecord,
    BodyDigest,
    ContainerInfo,
    ContainerPage,
    ContainerRecord,
    ContainerRecordPage,
    ContainerRow,
    Draft,
    ListQuery,
    ObjectName,
    ObjectPage,
    ObjectRecord,
    ObjectRow,
    Original,
    PolicyTotals,
    StoredObject,
    VersionPage,
    VersionRow,
    Versions,
)


class Entry(NamedTuple):
    record: ObjectRecord
    body: bytes
    version: bytes


def merge_attributes(attributes: dict[str, str], change: AttributeChange) -> dict[str, str]:
    result = {**attributes, **{key: value for key, value in change.items() if value is not None}}
    return {key: value for key, value in result.items() if change.get(key, value) is not None}


def select_rows(names: Sequence[str], query: ListQuery) -> tuple[list[tuple[str, bool]], bool]:
    """Return the rows of a listing page and whether more rows follow.

    Each row is a pair of a name and a flag that is True for a common prefix.
    """
    rows: list[tuple[str, bool]] = []
    if query.limit <= 0:
        return rows, False
    ordered = sorted(names, key=str.encode, reverse=query.reverse)
    seen: set[str] = set()
    for name in ordered:
        if not name.startswith(query.prefix):
            continue
        key = name.encode()
        low, high = query.marker, query.end_marker
        if query.reverse:
            low, high = high, low
        if low and key <= low.encode():
            continue
        if high and key >= high.encode():
            continue
        row = (name, False)
        if query.delimiter:
            cut = name.find(query.delimiter, len(query.prefix))
            if cut >= 0:
                row = (name[: cut + len(query.delimiter)], True)
        if row[1] and row[0] == query.marker and not query.reverse:
            continue
        if row[1] and row[0] in seen:
            continue
        seen.add(row[0])
        if len(rows) >= query.limit:
            return rows, True
        rows.append(row)
    return rows, False


class MemoryStore:
    """An in-memory store.

    `clock` returns microseconds, and `policies` replaces the ring's storage policies.
    """

    def __init__(self, clock: Callable[[], int], policies: Sequence[Policy]) -> None:
        self._clock = clock
        self._policies = tuple(policies)
        self._accounts: dict[str, AccountRecord] = {}
        self._containers: dict[tuple[str, str], ContainerRecord] = {}
        self._objects: dict[ObjectName, Entry] = {}
        self._older: dict[
            ObjectName, list[Entry]
        ] = {}  # Newest first. Only versioned objects have older entries.
        self._count = itertools.count(1)
        self._done: set[bytes] = set()  # IDs of requests that took effect or were cancelled.

    @property
    def policies(self) -> Sequence[Policy]:
        return self._policies

    async def get_account(self, account: str) -> AccountInfo:
        check_names(account)
        record = self._accounts.get(account) or AccountRecord(0, 0, {})
        by_policy: dict[int, PolicyTotals] = {}
        for info in [self._info(*key) for key in self._containers if key[0] == account]:
            policy = info.record.policy
            by_policy[policy] = by_policy.get(policy, PolicyTotals()).including(info)
        return AccountInfo(account, record, by_policy)

    async def account_attributes(self, account: str) -> Mapping[str, str]:
        check_names(account)
        return self._accounts.get(account, AccountRecord(0, 0, {})).attributes

    async def update_account(self, account: str, change: AttributeChange) -> None:
        check_names(account)
        now = self._clock()
        old = self._accounts.get(account) or AccountRecord(now, now, {})
        self._accounts[account] = AccountRecord(
            now, old.created_us, merge_attributes(old.attributes, change)
        )

    async def list_containers(self, account: str, query: ListQuery) -> ContainerPage:
        check_names(account)
        names = [name for owner, name in self._containers if owner == account]
        rows, truncated = select_rows(names, query)
        return ContainerPage(
            [ContainerRow(n, None if p else self._info(account, n)) for n, p in rows], truncated
        )

    async def list_container_records(self, account: str, query: ListQuery) -> ContainerRecordPage:
        check_names(account)
        names = [name for owner, name in self._containers if owner == account]
        rows, truncated = select_rows(names, query)
        records = {name: self._containers[account, name] for name, prefix in rows if not prefix}
        return ContainerRecordPage(records, truncated)

    async def part_bytes(self, account: str, container: str = "") -> dict[str, int]:
        check_names(account)
        sizes: Counter[str] = Counter()
        for where, entry in self._objects.items():
            if (
                where.account == account
                and where.space == PARTS
                and container in {"", where.container}
            ):
                sizes[where.container] += entry.record.size
        return dict(sizes)

    def _info(self, account: str, container: str) -> ContainerInfo:
        check_names(account, container)
        record = self._containers.get((account, container))
        if record is None:
            raise NotFound("NoSuchContainer", f"there is no container {container!r}")
        entries = {
            where: entry
            for where, entry in self._objects.items()
            if where[:2] == (account, container) and where.space == OBJECTS
        }
        count = sum(not entry.record.is_marker for entry in entries.values())
        older = [entry for where in entries for entry in self._older.get(where, [])]
        size = sum(entry.record.size for entry in [*entries.values(), *older])
        return ContainerInfo(container, record, count, size)

    async def create_container(
        self,
        account: str,
        container: str,
        *,
        policy: str | None,
        change: AttributeChange,
        only_new: bool = False,
    ) -> bool:
        check_names(account, container)
        chosen_policy = self._check_policy(policy or "")
        old = self._containers.get((account, container))
        now = self._clock()
        if old is None:
            self._containers[account, container] = ContainerRecord(
                now,
                now,
                chosen_policy.id,
                merge_attributes({}, change),
                b"%016d" % next(self._count),
            )
            return True
        if only_new:
            raise Conflict("ContainerExists", "the container exists")
        if policy is not None and old.policy != chosen_policy.id:
            raise Conflict("PolicyMismatch", "the container exists with another storage policy")
        await self.update_container(account, container, change)
        return False

    def _check_policy(self, name: str) -> Policy:
        """Return the named policy, or raise Refused if it does not exist.

        The model does not place data by policy, so it only checks the name.
        """
        matches = [policy for policy in self._policies if name.lower() in {"", policy.name.lower()}]
        if not matches:
            raise Refused("NoSuchPolicy", f"there is no storage policy {name!r}")
        return matches[0]

    async def get_container(self, account: str, container: str) -> ContainerRecord:
        return self._info(account, container).record

    async def count_container(self, account: str, container: str) -> ContainerInfo:
        return self._info(account, container)

    async def container_attributes(self, account: str, container: str) -> Mapping[str, str]:
        return self._info(account, container).record.attributes

    async def update_container(self, account: str, container: str, change: AttributeChange) -> None:
        old = self._info(account, container).record
        self._containers[account, container] = ContainerRecord(
            self._clock(),
            old.created_us,
            old.policy,
            merge_attributes(old.attributes, change),
            old.incarnation,
            old.stage,
        )

    async def delete_container(self, account: str, container: str) -> None:
        self._info(account, container)
        if any(w[:2] == (account, container) and w.space == OBJECTS for w in self._objects):
            raise Conflict("ContainerNotEmpty", f"container {container!r} is not empty")
        del self._containers[account, container]
        for where in [w for w in self._objects if w[:2] == (account, container)]:
            del self._objects[where]

    async def list_objects(
        self, account: str, container: str, query: ListQuery, *, space: str = OBJECTS
    ) -> ObjectPage:
        self._info(account, container)
        names = [
            w.name
            for w, entry in self._objects.items()
            if w[:2] == (account, container) and w.space == space and not entry.record.is_marker
        ]
        rows, truncated = select_rows(names, query)
        result = []
        for name, is_prefix in rows:
            summary = None
            if not is_prefix:
                record = self._objects[ObjectName(account, container, name, space)].record
                summary = version_summary(record)
            result.append(ObjectRow(name, summary))
        return ObjectPage(result, truncated)

    async def list_versions(
        self, account: str, container: str, query: ListQuery, *, after: bytes | None = None
    ) -> VersionPage:
        self._info(account, container)
        object_names = [
            w for w in self._objects if w[:2] == (account, container) and w.space == OBJECTS
        ]
        unbounded = query._replace(limit=sys.maxsize)
        rows: list[VersionRow] = []
        if after is not None and version_order.lists_marker_key(query):
            rows = self._rows(ObjectName(account, container, query.marker), query, after)
        for name, is_prefix in select_rows([w.name for w in object_names], unbounded)[0]:
            if is_prefix:
                rows.append(VersionRow(name, None))
            else:
                rows += self._rows(ObjectName(account, container, name), query)
        return VersionPage(rows[: query.limit], len(rows) > query.limit)

    def _rows(
        self, where: ObjectName, query: ListQuery, after: bytes | None = None
    ) -> list[VersionRow]:
        history = [entry.record for entry in self._all(where)]
        listed = history[::-1] if query.reverse else history
        if after is not None:
            following = version_order.entries_after(history, after, reverse=query.reverse)
            listed = only_versions(following[::-1] if query.reverse else following)
        return [
            VersionRow(where.name, version_summary(record), is_latest=record is history[0])
            for record in listed
        ]

    def _all(self, where: ObjectName) -> list[Entry]:
        """Return all versions of an object, newest first."""
        entry = self._objects.get(where)
        return [] if entry is None else [entry, *self._older.get(where, [])]

    def _keep(self, where: ObjectName, entries: list[Entry]) -> None:
        """Replace all versions of an object with `entries`."""
        self._objects.pop(where, None)
        self._older.pop(where, None)
        if entries:
            self._objects[where] = entries[0]
            self._older[where] = entries[1:]

    def _is_over(self, record: ObjectRecord) -> bool:
        is_expired = record.expired(self._clock()) and not is_locked(
            record.attributes, self._clock()
        )
        return record.is_marker or is_expired

    def _current(self, where: ObjectName) -> Entry | None:
        check_names(where.account, where.container, where.name)
        self._info(where.account, where.container)
        entry = self._objects.get(where)
        return None if entry is None or self._is_over(entry.record) else entry

    def _require(self, where: ObjectName, version_id: bytes | None = None) -> Entry:
        if version_id is not None:
            self._current(where)
            for version in self._all(where):
                if version.record.version_id == version_id:
                    return version
            raise NotFound("NoSuchVersion", "there is no such version")
        entry = self._current(where)
        if entry is None:
            last = self._objects.get(where)
            if last is not None and last.record.is_marker:
                raise Deleted(where, last.record)
            raise NotFound("NoSuchObject", f"there is no object {where.name!r}")
        return entry

    def _versioning(self, where: ObjectName) -> str:
        attributes = self._containers[where.account, where.container].attributes
        return attributes.get("versioning", "") if where.space == OBJECTS else ""

    def _put(
        self, where: ObjectName, record: ObjectRecord, body: bytes, original: Original | None = None
    ) -> StoredObject:
        version = b"%016d" % next(self._count)
        state = self._versioning(where)
        retained: list[Entry] = []
        if original:
            newest = next((entry.record for entry in self._all(where)), None)
            imported_id, modified_us = version_order.place_original(original, newest)
            record = msgspec.structs.replace(record, modified_us=modified_us)
        if state:
            retained = self._all(where)
            if (
                retained
                and is_removed_by_expiry(retained[0].record, state)
                and self._is_over(retained[0].record)
            ):
                del retained[0]
            if retained and not original and record.modified_us <= retained[0].record.modified_us:
                record = msgspec.structs.replace(
                    record, modified_us=retained[0].record.modified_us + 1
                )
            nonce = version[-version_order.NONCE_BYTES :]
            version_id = (
                version_order.new_id(record.modified_us, nonce) if state == "enabled" else b""
            )
            version_id = imported_id if original else version_id
            if not version_id:
                for entry in retained:
                    if not entry.record.version_id:
                        check_removal(entry.record.attributes, self._clock(), bypass=False)
                retained = [entry for entry in retained if entry.record.version_id]
            versions = Versions(version_id, record.is_marker)
            attributes = record.attributes
            if not (record.is_marker or original):
                container = self._containers[where.account, where.container].attributes
                attributes = with_default(attributes, container, self._clock())
            record = msgspec.structs.replace(record, versions=versions, attributes=attributes)
        self._keep(where, [Entry(record, body, version), *retained])
        return StoredObject(where, record, body, version)

    async def get_object(
        self, where: ObjectName, *, version_id: bytes | None = None
    ) -> StoredObject:
        entry = self._require(where, version_id)
        return StoredObject(where, entry.record, entry.body, entry.version)

    async def read(
        self, stored_object: StoredObject, start: int = 0, length: int | None = None
    ) -> AsyncIterator[bytes]:
        end = len(stored_object.inline) if length is None else start + length
        for offset in range(start, end, 65536):
            await asyncio.sleep(0)
            yield stored_object.inline[offset : min(end, offset + 65536)]

    def local_reader(self, stored_object: StoredObject) -> None:
        del stored_object

    async def read_byte_ranges(
        self, spans: Sequence[tuple[StoredObject, int, int]]
    ) -> list[Buffer | None]:
        return [
            stored_object.inline[start : start + length] for stored_object, start, length in spans
        ]

    def _check(self, where: ObjectName, check: Check | None) -> None:
        current = self._current(where)
        if check is not None:
            check(None if current is None else current.record)

    def _record(self, draft: Draft, body: bytes, etag: str) -> ObjectRecord:
        return ObjectRecord(
            self._clock(),
            len(body) if draft.size is None else draft.size,
            draft.etag or etag,
            draft.content_type,
            draft.attributes,
            (),
            len(body),
            draft.expires_s,
            shared=False,
            parts=draft.parts,
        )

    async def put_object(
        self,
        where: ObjectName,
        body: AsyncIterator[bytes],
        finish: Finish,
        *,
        check: Check | None = None,
        hashed: bool = True,
        policy: str = "",
    ) -> StoredObject:
        self._check_policy(policy)
        self._check(where, check)
        data = b"".join([chunk async for chunk in body])
        md5 = hashlib.md5(data).hexdigest() if hashed else ""
        draft = finish(BodyDigest(len(data), md5))
        self._check(where, check)
        return self._put(where, self._record(draft, data, md5), data, draft.original)

    async def put_bytes(
        self,
        where: ObjectName,
        body: bytes,
        draft: Draft,
        *,
        check: Check | None = None,
        series: str = "",
        stored: Callable[[], None] | None = None,
    ) -> StoredObject:
        del series, stored
        if draft.etag is None:
            raise Refused("EtagRequired", "a body stored in a single call needs an ETag")
        self._check(where, check)
        return self._put(where, self._record(draft, body, ""), body, draft.original)

    async def copy_object(
        self,
        source: StoredObject,
        where: ObjectName,
        draft: Draft,
        *,
        check: Check | None = None,
        policy: str | None = None,
    ) -> StoredObject:
        self._check_policy(policy or "")
        existing_records = [entry.record for entry in self._all(where)]
        if source.where == where and source.record not in (
            existing_records if self._versioning(where) else existing_records[:1]
        ):
            raise PreconditionFailed("SourceChanged", "the source changed while it was copied")
        self._check(where, check)
        size = source.record.size if draft.size is None else draft.size
        record = self._record(draft._replace(size=size), source.inline, source.record.etag)
        return self._put(where, record, source.inline)

    async def compose_object(
        self,
        where: ObjectName,
        pieces: Sequence[tuple[StoredObject, int, int]],
        draft: Draft,
        *,
        check: Check | None = None,
        adopt: bool = False,
        request_id: bytes = b"",
        policy: str = "",
    ) -> StoredObject:
        del adopt
        self._check_policy(policy)
        if draft.etag is None:
            raise Refused("EtagRequired", "a composed object needs an ETag")
        self._check(where, check)
        if request_id in self._done:
            raise Conflict("AlreadyDone", "this request already took effect")
        data = b"".join(
            stored_object.inline[start : start + length] for stored_object, start, length in pieces
        )
        if request_id:
            self._done.add(request_id)
        return self._put(where, self._record(draft, data, ""), data, draft.original)

    async def new_request(self, where: ObjectName) -> bytes:
        await self.get_container(where.account, where.container)
        return next(self._count).to_bytes(16, "big")

    async def cancel_request(self, where: ObjectName, request_id: bytes) -> bool:
        del where
        was_done = request_id in self._done
        self._done.add(request_id)
        return not was_done

    async def own_blobs(self, stored_object: StoredObject) -> None:
        del stored_object

    async def update_object(
        self,
        where: ObjectName,
        change: Change,
        *,
        touch: bool = True,
        version_id: bytes | None = None,
        bypass_lock: bool = False,
        unless_locked: bool = False,
    ) -> StoredObject:
        entry = self._require(where, version_id)
        draft, old = change(entry.record), entry.record
        container = self._containers[where.account, where.container].attributes
        if unless_locked:
            check_removal(old.attributes, self._clock(), bypass=False)
        check_self_contained(container, old.attributes, draft.attributes)
        check_change(old.attributes, draft.attributes, self._clock(), bypass=bypass_lock)
        draft = draft._replace(
            size=old.size if draft.size is None else draft.size, parts=draft.parts or old.parts
        )
        record = self._record(draft, entry.body, old.etag)
        record = msgspec.structs.replace(record, versions=old.versions)
        if not touch:
            record = msgspec.structs.replace(record, modified_us=old.modified_us)
        new = Entry(record, entry.body, b"%016d" % next(self._count))
        self._keep(where, [new if existing is entry else existing for existing in self._all(where)])
        return StoredObject(where, record, entry.body, new.version)

    async def move_object(
        self,
        where: ObjectName,
        policy: str,
        change: AttributeChange,
        *,
        check: Check | None = None,
        version_id: bytes | None = None,
    ) -> None:
        entry = self._require(where, version_id)
        if check is not None:
            check(entry.record)
        self._check_policy(policy)
        attributes = merge_attributes(entry.record.attributes, change)
        record = msgspec.structs.replace(entry.record, attributes=attributes)
        new = Entry(record, entry.body, b"%016d" % next(self._count))
        self._keep(where, [new if existing is entry else existing for existing in self._all(where)])

    async def discard_objects(
        self, account: str, container: str, objects: Sequence[str], *, space: str = OBJECTS
    ) -> None:
        for name in objects:
            self._objects.pop(ObjectName(account, container, name, space), None)

    async def delete_object(
        self, where: ObjectName, *, check: Check | None = None, marker: Draft | None = None
    ) -> ObjectRecord | None:
        self._check(where, check)
        if self._versioning(where):
            draft, info = marker or Draft("", {}), Versions(b"", marker=True)
            empty = ObjectRecord(self._clock(), 0, "", "", draft.attributes, (), 0, versions=info)
            return self._put(where, empty, b"", draft.original).record
        try:
            self._require(where)
        finally:
            self._objects.pop(where, None)  # Remove the object even if it has expired.
        return None

    async def delete_version(
        self,
        where: ObjectName,
        version_id: bytes,
        *,
        check: Check | None = None,
        bypass_lock: bool = False,
    ) -> ObjectRecord:
        entry = self._require(where, version_id)
        if check is not None:
            check(entry.record)
        check_removal(entry.record.attributes, self._clock(), bypass=bypass_lock)
        self._remove(where, {version_id})
        return entry.record

    def _remove(self, where: ObjectName, ids: set[bytes]) -> None:
        entries = self._all(where)
        records = [entry.record for entry in entries]
        if b"" in ids:
            records = only_versions(version_order.flag_null_position(records))
        pairs = zip(entries, records, strict=True)
        self._keep(where, [e._replace(record=r) for e, r in pairs if r.version_id not in ids])

    async def delete_versions(
        self, where: ObjectName, requests: Sequence[VersionDelete]
    ) -> Sequence[ObjectRecord | RingstackError]:
        self._current(where)
        results: list[ObjectRecord | RingstackError] = []
        for version_id, check, bypass in requests:
            try:
                results.append(
                    await self.delete_version(where, version_id, check=check, bypass_lock=bypass)
                )
            except Refused as error:
                results.append(error)
        return results

    async def prune_versions(
        self, where: ObjectName, choose: Choose, *, skip: int = 0, limit: int = PRUNE_VERSIONS_MAX
    ) -> Sequence[ObjectRecord]:
        self._current(where)
        entries = self._all(where)
        window = entries[::-1][skip : skip + limit][::-1]
        chosen = choose([entry.record for entry in window])
        removed = [
            entry
            for entry in entries
            if any(entry.record is record for record in chosen)
            and not is_locked(entry.record.attributes, self._clock())
        ]
        if removed and removed[0] is window[0] and len(removed) < len(entries):
            del removed[0]
        self._remove(where, {entry.record.version_id for entry in removed})
        return [entry.record for entry in removed]
