"""Register mutations that compute an object's new record from its current one."""

from __future__ import annotations

import sys
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from core.env import Env
from core.errors import Corrupt, NotFound, PreconditionFailed, Refused, RingstackError
from objectd import wire
from store import envelope, names, object_lock
from store.blob.blobs import WrittenBlob
from store.contract import Check, Choose, VersionDelete
from store.history import version_order, versions
from store.history.paged_history import PagedHistory, containing
from store.history.versions import ENABLED, NULL
from store.objects.body import StoredBody
from store.pending_changes import Kind, Labelled, ObjectChange, change_of
from store.record import Draft, Entry, ObjectRecord, Original, Versions
from store.register.register_types import NewRecord, StoredRecord


def existing_object(stored: StoredRecord, env: Env) -> ObjectRecord | None:
    """Return a register's current object, or None if it is deleted or expired."""
    record = stored_record(stored)
    return None if record is None or is_deleted_or_expired(record, env.wall_us()) else record


def stored_record(stored: StoredRecord) -> ObjectRecord | None:
    """Return a register's newest version, even if it is a marker or has expired."""
    return names.decode_object(stored.record) if stored.exists else None


def is_deleted_or_expired(record: ObjectRecord, now_us: int) -> bool:
    """Return True if the record is a delete marker, or has expired and is unlocked."""
    if not record.expires_s:
        return record.is_marker
    return record.expired(now_us) and not object_lock.is_locked(record.attributes, now_us)


def live_version(
    pages: PagedHistory, stored: StoredRecord, version_id: bytes, now_us: int, versioning: str = ""
) -> ObjectRecord | None:
    """Return a version as `PagedHistory.find` does, or None if expiry has removed it.

    Expiry applies only to the current version, so older versions are unaffected.
    """
    newest = stored_record(stored)
    if (
        newest is not None
        and newest.version_id == version_id
        and versions.is_removed_by_expiry(newest, versioning)
        and is_deleted_or_expired(newest, now_us)
    ):
        return None
    return pages.find(stored, version_id)


class BlobNeeded(Refused):
    """Signal that an inline body must be written to a blob before a retry.

    Only the newest version may keep its body in the register.
    """

    def __init__(self, inline: bytes) -> None:
        super().__init__("InlineBody", "the body of the previous version must be moved")
        self.inline = inline


class VersionTooLong(Refused):
    """Signal that a version's long fields must first move to an overflow record."""

    def __init__(self, record: ObjectRecord) -> None:
        super().__init__("LongVersion", "the previous version must be moved to an overflow record")
        self.record = record


class OverflowNeeded(Refused):
    """Signal that the overflow record of the new current version must be fetched."""

    def __init__(self, name: str) -> None:
        super().__init__("VersionAside", "the previous version must be fetched")
        self.name = name


class TimeNeeded(Refused):
    """Signal that the caller must fetch the confirmed time and retry the mutation.

    It is raised when a retention has ended according to the wall clock, which may be wrong.
    """

    def __init__(self) -> None:
        super().__init__("TimeNeeded", "the current time must be confirmed")


class VersioningNeeded(Refused):
    """Signal that the caller must look up the container's versioning state and retry."""

    def __init__(self, account: str, container: str) -> None:
        super().__init__("VersioningNeeded", "the versioning state of the container is needed")
        self.account = account
        self.container = container


class VersionedMutation(Labelled, ABC):
    """Base class for object mutations that may have to keep older versions.

    Attributes:
        `versioning`: The container's versioning state, set by the store before each call.
        `moved`: Blobs written for formerly inline bodies, by body.
        `overflow_names`: Names of overflow records, by encoded version.
        `fetched`: Overflow records and the stamp of their blobs, by name.
        `pages`: The pages of older versions that the mutation has loaded or written.
        `confirmed_us`: Confirmed time for checking lock expiry, or None until requested.
        `new_record`: The record produced by the last call, or None if nothing remains.
    """

    def __init__(self, env: Env, check: Check | None, original: Original | None = None) -> None:
        self._env, self._original = env, original
        self._check = check
        self._now_us = env.wall_us()
        self.retention_start_us = self._now_us  # Start of a default retention period.
        self._nonce = b""  # Random part of a new version ID.
        self._imported_id = b""
        self.location: tuple[str, str] | None = None  # Account and container.
        self.versioning = ""
        self._long_bytes = versions.LONG_BYTES
        self._container: Mapping[str, str] = {}
        self.inline_blobs: dict[bytes, WrittenBlob] = {}
        self.overflow_names: dict[bytes, str] = {}
        self.fetched_overflows: dict[str, tuple[ObjectRecord, int]] = {}
        self.pages = PagedHistory(env.random_bytes)
        self.confirmed_us: int | None = None
        self.new_record: ObjectRecord | None = None

    @abstractmethod
    def __call__(self, current: StoredRecord) -> NewRecord | None:
        """Return the new record, or None to keep the current one. Raise to reject."""

    @abstractmethod
    def describe(self) -> Sequence[ObjectChange]:
        """Return the effects of the record that the last call returned."""

    def set_container(self, versioning: str, container: Mapping[str, str], long_bytes: int) -> None:
        """Set the container's versioning state and attributes.

        Older versions longer than `long_bytes` move to overflow records.
        """
        self.versioning, self._container, self._long_bytes = versioning, container, long_bytes
        if versioning and self._original:
            self.versioning = ENABLED if self._original.nonce else versions.SUSPENDED
        elif versioning == ENABLED and not self._nonce:
            self._nonce = self._env.random_bytes(version_order.NONCE_BYTES)

    def _check_removal(self, version: ObjectRecord, *, bypass: bool = False) -> None:
        """Raise Refused("ObjectLocked") if Object Lock protects the version.

        A retention must also have ended by `confirmed_us`, a time that ignores sudden forward clock
        jumps. Raise TimeNeeded if the caller has yet to supply that time.
        """
        object_lock.check_removal(version.attributes, self._env.wall_us(), bypass=bypass)
        if object_lock.UNTIL in version.attributes:
            if self.confirmed_us is None:
                raise TimeNeeded
            object_lock.check_removal(version.attributes, self.confirmed_us, bypass=bypass)

    def _is_removable(self, version: ObjectRecord) -> bool:
        """Return True if no lock protects the version. May raise TimeNeeded."""
        try:
            self._check_removal(version)
        except TimeNeeded:
            raise
        except (Refused, Corrupt):  # An unreadable lock is treated as still active.
            return False
        return True

    def _later_than(self, before: ObjectRecord | None) -> int:
        if self._original:
            if self._original.nonce and not self.versioning:
                raise PreconditionFailed("NotVersioned", "the container has no versioning")
            self._imported_id, modified_us = version_order.place_original(self._original, before)
            return modified_us
        if before is None:
            return self._now_us
        return max(self._now_us, before.modified_us + 1, version_order.position_us(before) + 1)

    def _open_for_push(self, current: StoredRecord, *version_ids: bytes) -> list[Entry]:
        """Return the history, with `version_ids` and any version that a write replaces opened."""
        replaced = () if self.versioning == ENABLED else (NULL,)
        return self.pages.open(current, containing(*version_ids, *replaced))

    def _entry_with_history(
        self, new: ObjectRecord, history: list[Entry], inline: bytes, *, stamp: int
    ) -> NewRecord:
        """Return the register entry for a new version or marker above `history`.

        `inline` is the inline body of the previous version.

        Raises:
            `BlobNeeded`: The previous version's body must first become a blob.
            Refused: A locked null version would be replaced (ObjectLocked).
        """
        version_id, older = NULL, list(history)
        if self.versioning == ENABLED:
            version_id = self._imported_id or version_order.new_id(new.modified_us, self._nonce)
        else:
            for version in versions.only_versions(history):
                if version.version_id == NULL:
                    self._check_removal(version)
                    older.remove(version)
        if self.label:
            new = self.label(new)
        self.new_record = new = replace(new, versions=Versions(version_id, new.is_marker))
        if not history:
            return names.object_entry(new, b"", stamp=stamp)
        keeps_previous = bool(older) and older[0] is history[0]
        previous = history[0]
        assert isinstance(previous, ObjectRecord)
        if keeps_previous and previous.body_size and not (previous.manifest or previous.overflow):
            if inline not in self.inline_blobs:
                raise BlobNeeded(inline)
            written = self.inline_blobs[inline]
            older[0] = replace(previous, manifest=(written.extent,))
            stamp = min(stamp, written.stamp)
        entries = versions.share_duplicates([new, *older])  # A copy shares its source's blobs.
        if keeps_previous and isinstance(entries[1], ObjectRecord):
            entries[1] = self._strip_long_fields(entries[1])
        deletes_null = new.is_marker and len(older) < len(history)
        self.new_record = self.pages.close(entries, frees_space=deletes_null)
        entry = names.object_entry(self.new_record, b"", stamp=stamp)
        # A record may grow when it loses a version that is in a page.
        return entry._replace(frees_space=deletes_null and bool(self.pages.known))

    def _strip_long_fields(self, version: ObjectRecord) -> ObjectRecord:
        """Strip the long fields from a version that is about to become an older one.

        Raises:
            `VersionTooLong`: Its overflow record has not been written yet.
        """
        if version.overflow or version.is_marker:
            return version
        packed = names.encode_object(version)
        if len(packed) <= self._long_bytes:
            return version
        if packed not in self.overflow_names:
            raise VersionTooLong(version)
        return versions.strip_overflow(version, self.overflow_names[packed])

    def _entry_without(
        self, history: Sequence[Entry], removed: set[bytes], inline: bytes
    ) -> NewRecord:
        """Return the register value for `history` without the version IDs in `removed`.

        If an older version becomes the newest, its long fields are restored.

        Raises:
            OverflowNeeded: The overflow record of the newest remaining version must be fetched.
        """
        if NULL in removed:
            history = version_order.flag_null_position(history)
        remaining = [
            entry
            for entry in history
            if not (isinstance(entry, ObjectRecord) and entry.version_id in removed)
        ]
        if not remaining:
            self.new_record = None
            return NewRecord(envelope.NIL)
        if remaining[0] is not history[0]:
            inline = b""
        remaining = self.pages.open_leading(remaining, 1)
        newest, stamp = remaining[0], wire.NOTHING_NEW
        if isinstance(newest, ObjectRecord) and newest.overflow:
            if newest.overflow not in self.fetched_overflows:
                raise OverflowNeeded(newest.overflow)
            overflow, stamp = self.fetched_overflows[newest.overflow]
            newest = versions.merge_overflow(newest, overflow)
            version_info = replace(newest.versions or Versions(NULL), overflow="")
            remaining[0] = replace(newest, versions=version_info, shared=True, borrowed=False)
        self.new_record = self.pages.close(remaining, frees_space=True)
        return names.object_entry(self.new_record, inline, stamp=stamp)._replace(frees_space=True)


class PutMutation(VersionedMutation):
    """The `Decide` callback that writes an object.

    `Registers` may call it repeatedly. See `ObjectRecord` for `shared` and `borrowed`. A record
    that keeps the same blobs also keeps their ownership. `source` is the source record of a copy
    onto itself.
    """

    def __init__(
        self,
        env: Env,
        draft: Draft,
        body: StoredBody,
        check: Check | None = None,
        *,
        shared: bool = False,
        borrowed: bool = False,
        source: ObjectRecord | None = None,
    ) -> None:
        super().__init__(env, check, draft.original)
        self.kind = Kind.PUT
        self._draft = draft
        self.body = body
        self._ownership = (shared and bool(body.manifest), borrowed)
        self._source = source
        self.new_record: ObjectRecord

    def __call__(self, current: StoredRecord) -> NewRecord:
        """Return the new record. Exceptions from `check` propagate."""
        before = stored_record(current)
        old = (
            None if before is None or is_deleted_or_expired(before, self._env.wall_us()) else before
        )
        source_ids = () if self._source is None else (self._source.version_id,)
        history = self._open_for_push(current, *source_ids) if self.versioning else []
        if self._source is not None:
            self._check_source(self._source, history, old)
        if self._check is not None:
            self._check(old)
        draft, body = self._draft, self.body
        attributes = draft.attributes
        if self.versioning and not draft.original:
            attributes = object_lock.with_default(
                attributes, self._container, self.retention_start_us
            )
        shared, borrowed = self._ownership
        if old is not None and body.manifest and old.manifest == body.manifest:
            shared, borrowed = old.shared, old.borrowed
        self.new_record = ObjectRecord(
            self._later_than(before if self.versioning else old),
            body.size if draft.size is None else draft.size,
            draft.etag or body.md5,
            draft.content_type,
            attributes,
            body.manifest,
            body.size,
            draft.expires_s,
            shared,
            draft.parts,
            borrowed,
            part_of=draft.part_of,
            expires_in=self.location if draft.expires_s else None,
        )
        if self.versioning:
            entry = self._entry_with_history(
                self.new_record, history, current.inline, stamp=body.stamp
            )
            return entry._replace(inline=body.inline)
        return names.object_entry(self.new_record, body.inline, stamp=body.stamp)

    def describe(self) -> Sequence[ObjectChange]:
        # The request of another caller may have taken effect before this one decided anything.
        return [change_of(self.kind, self.new_record)] if self.new_record else []

    def _check_source(
        self, source: ObjectRecord, history: list[Entry], old: ObjectRecord | None
    ) -> None:
        """Raise SourceChanged if the source of a copy onto itself has changed since it was read.

        With versioning, the source may be any version of the object. Otherwise it must be the
        current object.
        """
        if not self.versioning:
            source_unchanged_check(source, None)(old)
        elif _comparable(source) not in map(_comparable, versions.only_versions(history)):
            raise source_changed()


class DeleteMutation(VersionedMutation):
    """Mutation that deletes an object or adds a delete marker.

    `deleted` is the previous current object.
    """

    def __init__(self, env: Env, check: Check | None = None, marker: Draft | None = None) -> None:
        super().__init__(env, check, marker.original if marker else None)
        self._attributes = marker.attributes if marker else {}
        self.deleted: ObjectRecord | None = None

    def __call__(self, current: StoredRecord) -> NewRecord:
        """Return a tombstone or a delete marker.

        Exceptions from `check` propagate.

        Raises:
            NotFound: There is no object and versioning is off.
        """
        before = stored_record(current)
        old = (
            None if before is None or is_deleted_or_expired(before, self._env.wall_us()) else before
        )
        if self._check is not None:
            self._check(old)
        self.deleted = old
        modified_us = self._later_than(before)
        if self.versioning:
            marker = Versions(NULL, marker=True)
            new = ObjectRecord(modified_us, 0, "", "", self._attributes, (), 0, versions=marker)
            history = self._open_for_push(current)
            return self._entry_with_history(new, history, current.inline, stamp=wire.NOTHING_NEW)
        if before is None:
            raise NotFound("NoSuchObject", "there is no such object")
        self.new_record = None
        return NewRecord(envelope.NIL)

    def describe(self) -> Sequence[ObjectChange]:
        had_expired = self.deleted is None and self.new_record is None
        return [change_of(Kind.EXPIRE if had_expired else Kind.DELETE, self.new_record)]


class RemoveVersionsMutation(VersionedMutation):
    """Permanent deletion of versions of one key in a single mutation.

    `results` has one item per request: the deleted version, or the error that rejected it.
    """

    def __init__(self, env: Env, requests: Sequence[VersionDelete]) -> None:
        super().__init__(env, None)
        self._requests = requests
        self.results: list[ObjectRecord | RingstackError] = []

    def __call__(self, current: StoredRecord) -> NewRecord:
        """Return the remaining versions. Raises NothingRemoved if every request is rejected."""
        page_filter = containing(*(request.version_id for request in self._requests))
        history = self.pages.open(current, page_filter)
        remaining = {version.version_id: version for version in versions.only_versions(history)}
        opened_ids = set(remaining)
        self.results = []
        for request in self._requests:
            try:
                self.results.append(self._remove(request, remaining))
            except TimeNeeded:
                raise
            except (Refused, Corrupt) as error:
                self.results.append(error)
        removed = opened_ids - remaining.keys()
        if not removed:
            raise NothingRemoved
        return self._entry_without(history, removed, current.inline)

    def describe(self) -> Sequence[ObjectChange]:
        return _removals([result for result in self.results if isinstance(result, ObjectRecord)])

    def _remove(self, request: VersionDelete, remaining: dict[bytes, ObjectRecord]) -> ObjectRecord:
        version = remaining.get(request.version_id)
        if version is None:
            raise no_version()
        if request.check is not None:
            request.check(version)
        self._check_removal(version, bypass=request.bypass_lock)
        return remaining.pop(request.version_id)


class NothingRemoved(Refused):
    """Signal that a `RemoveVersionsMutation` rejected all requests and changed nothing."""

    def __init__(self) -> None:
        super().__init__("NothingRemoved", "none of the versions could be deleted")


class PruneMutation(VersionedMutation):
    """Mutation that deletes the unlocked versions selected by `choose`.

    `Store.prune_versions` describes the arguments. `deleted` lists the versions removed.
    """

    def __init__(self, env: Env, choose: Choose, skip: int, limit: int) -> None:
        super().__init__(env, None)
        self._skip, self._limit = skip, limit
        self._choose = choose
        self.deleted: list[ObjectRecord] = []

    def __call__(self, current: StoredRecord) -> NewRecord | None:
        """Return the remaining versions, or None if nothing is deleted."""
        history, window = self.pages.open_window(current, self._skip, self._limit)
        chosen = set(map(id, self._choose(window)))
        self.deleted = [
            version for version in window if id(version) in chosen and self._is_removable(version)
        ]
        if self.deleted and self.deleted[0] is window[0] and len(self.deleted) < len(history):
            del self.deleted[0]  # `choose` has treated it as the current version.
        if not self.deleted:
            return None
        return self._entry_without(
            history, {gone.version_id for gone in self.deleted}, current.inline
        )

    def describe(self) -> Sequence[ObjectChange]:
        return _removals(self.deleted[::-1])


class ExpireMutation(VersionedMutation):
    """Mutation that removes an expired object, with the effect of a DELETE.

    After `VersioningNeeded`, the caller reads the container and sets `container_versioning`.
    `stage` is the container's stage, which is 0 only if versioning has never been enabled.
    """

    def __init__(self, env: Env, now_us: int, stage: int) -> None:
        super().__init__(env, None)
        self._stage = stage
        self.container_versioning: str | None = None
        self._now_us = now_us

    def __call__(self, current: StoredRecord) -> NewRecord | None:
        """Return the remaining versions or a delete marker.

        Raises:
            PreconditionFailed: The object has not expired or is locked (NotExpired).
        """
        record = stored_record(current)
        if record is None:
            return None
        if not record.expired(self._now_us) or object_lock.is_locked(
            record.attributes, self._now_us
        ):
            raise PreconditionFailed("NotExpired", "a newer version has not expired yet")
        if not versions.is_removed_by_expiry(record, self._versioning_of(record)):
            # The expirer does not know where to write an overflow record or a page.
            self.set_container(ENABLED, {}, sys.maxsize)
            marker = Versions(NULL, marker=True)
            new = ObjectRecord(self._later_than(record), 0, "", "", {}, (), 0, versions=marker)
            history = self._open_for_push(current)
            history[0] = replace(versions.without_history(record), expires_s=0, expires_in=None)
            return self._entry_with_history(new, history, current.inline, stamp=wire.NOTHING_NEW)
        self.new_record = versions.after_expiry(record, self._now_us)
        return (
            NewRecord(envelope.NIL)
            if self.new_record is None
            else names.object_entry(self.new_record, b"")
        )

    def describe(self) -> Sequence[ObjectChange]:
        return [change_of(Kind.EXPIRE, self.new_record)]

    def _versioning_of(self, record: ObjectRecord) -> str:
        if record.expires_in is None:
            # An internal record, or one from an earlier release that does not name its container.
            # If the container may be versioned, keeping the version is the safe choice.
            return ENABLED if self._stage or record.version_id != NULL else ""
        if self.container_versioning is None:
            raise VersioningNeeded(*record.expires_in)
        return self.container_versioning


def _removals(removed: Sequence[ObjectRecord]) -> list[ObjectChange]:
    return [ObjectChange(Kind.DELETE, None, version.version_id) for version in removed]


def _comparable(version: ObjectRecord) -> ObjectRecord:
    """Return a version without its history and sharing flags, which may change."""
    return replace(versions.without_history(version), shared=False, borrowed=False)


def no_version() -> NotFound:
    """Return the NotFound error for a missing version."""
    return NotFound("NoSuchVersion", "there is no such version")


def source_unchanged_check(source: ObjectRecord, check: Check | None) -> Check:
    """Build the check for a copy onto itself.

    It requires that the record still equals `source`, and then runs the client's `check`.
    """

    def compared_fields(record: ObjectRecord) -> tuple[Any, ...]:
        described = (record.content_type, record.attributes, record.expires_s)
        return (record.manifest, record.etag, *described)

    def both(record: ObjectRecord | None) -> None:
        if record is None or compared_fields(record) != compared_fields(source):
            raise source_changed()
        if check is not None:
            check(record)

    return both


def source_changed() -> PreconditionFailed:
    """Return the error after which a caller should reread the source and retry."""
    return PreconditionFailed("SourceChanged", "the source changed while it was copied")
