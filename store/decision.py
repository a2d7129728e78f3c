"""What an object's name shall stand for from now on, decided on what it is when the time comes."""

from __future__ import annotations

import sys
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from core.env import Env
from core.errors import Corrupt, NotFound, PreconditionFailed, Refused, RingstackError
from objectd import wire
from store import envelope, names, object_lock, version_order, versions
from store.blobs import Written
from store.body import StoredBody
from store.contract import Check, Choose, VersionDelete
from store.record import Draft, ObjectRecord, Versions
from store.registers import NewRecord, Stored
from store.versions import ENABLED, NULL


def existing_object(stored: Stored, env: Env) -> ObjectRecord | None:
    """The object that a register has now: neither deleted nor expired."""
    record = stored_record(stored)
    return None if record is None or is_over(record, env.wall_us()) else record


def stored_record(stored: Stored) -> ObjectRecord | None:
    """The newest version that a register has, whether or not it is still to be seen."""
    return names.decode_object(stored.record) if stored.exists else None


def is_over(record: ObjectRecord, now_us: int) -> bool:
    """It was deleted, or has expired; what is locked does not expire."""
    if not record.expires_s:
        return record.is_marker
    return record.expired(now_us) and not object_lock.is_locked(record.attributes, now_us)


def living(record: ObjectRecord | None, now_us: int, versioning: str = "") -> list[ObjectRecord]:
    """All versions that can be had, newest first. Expiry ends what a name stands for, so an older version has nothing to do with it."""
    found = versions.history(record)
    if found and versions.is_gone(found[0], versioning) and is_over(found[0], now_us):
        return found[1:]
    return found


class InlineBody(Refused):
    """An older version's body has to become a blob first: only the newest may have its bytes in the register."""

    def __init__(self, inline: bytes) -> None:
        super().__init__("InlineBody", "the body of the version before has to be moved")
        self.inline = inline


class LongVersion(Refused):
    """What of a version is long has to be put aside first."""

    def __init__(self, record: ObjectRecord) -> None:
        super().__init__("LongVersion", "the version before has to be put aside")
        self.record = record


class VersionAside(Refused):
    """A version that is to be the newest has to be fetched first."""

    def __init__(self, name: str) -> None:
        super().__init__("VersionAside", "the version before has to be fetched")
        self.name = name


class TimeNeeded(Refused):
    """A retention is over by the wall clock; it has to be so for certain."""

    def __init__(self) -> None:
        super().__init__("TimeNeeded", "what time it is has to be made sure of")


class VersioningNeeded(Refused):
    """Signal that the caller must look up the container's versioning state and retry."""

    def __init__(self, account: str, container: str) -> None:
        super().__init__("VersioningNeeded", "the versioning state of the container is needed")
        self.account = account
        self.container = container


class Succession(ABC):
    """What comes after what there is, where older versions may have to be kept.

    `versioning`: of the container, which the store tells before it asks. `moved`: bodies that were given blobs for it. `aside`: names of
    records that have what is long of others, by what these are; `fetched`: such records by name, with the stamp of their blobs. `certain_us`: the
    time by which locks end, None until it is asked for. `made` is the record of the last answer, None when nothing is left.
    """

    def __init__(self, env: Env, check: Check | None) -> None:
        self._env = env
        self._check = check
        self._now_us = env.wall_us()
        self.begun_us = self._now_us  # from when on a default retention lasts
        self._nonce = b""  # the random part of a new version id
        self.location: tuple[str, str] | None = None  # account and container
        self.versioning = ""
        self._long_bytes = versions.LONG_BYTES
        self._container: Mapping[str, str] = {}
        self.moved: dict[bytes, Written] = {}
        self.aside: dict[bytes, str] = {}
        self.fetched: dict[str, tuple[ObjectRecord, int]] = {}
        self.certain_us: int | None = None
        self.made: ObjectRecord | None = None

    @abstractmethod
    def __call__(self, current: Stored) -> NewRecord | None:
        """What shall be stored instead, None for what is there. Raises what refuses it."""

    def under(self, versioning: str, container: Mapping[str, str], long_bytes: int) -> None:
        """Go by this state of the container's versioning, and by its attributes; longer records of older versions are put aside."""
        self.versioning, self._container, self._long_bytes = versioning, container, long_bytes
        if versioning == ENABLED and not self._nonce:
            self._nonce = self._env.random_bytes(version_order.NONCE_BYTES)

    def _check_removal(self, version: ObjectRecord, *, bypass: bool = False) -> None:
        """Raises Refused("ObjectLocked"), TimeNeeded."""
        object_lock.check_removal(version.attributes, self._env.wall_us(), bypass=bypass)
        if object_lock.UNTIL in version.attributes:
            if self.certain_us is None:
                raise TimeNeeded
            object_lock.check_removal(version.attributes, self.certain_us, bypass=bypass)

    def _may_go(self, version: ObjectRecord) -> bool:
        """Whether nothing protects a version. Raises TimeNeeded."""
        try:
            self._check_removal(version)
        except TimeNeeded:
            raise
        except (Refused, Corrupt):  # a lock that cannot be read is none that is over
            return False
        return True

    def _later_than(self, before: ObjectRecord | None) -> int:
        return self._now_us if before is None else max(self._now_us, before.modified_us + 1)

    def _above(
        self, new: ObjectRecord, before: ObjectRecord | None, inline: bytes, *, stamp: int
    ) -> NewRecord:
        """The entry of a new version or marker, with those that are kept under it. Raises InlineBody, Refused("ObjectLocked")."""
        version_id = NULL
        if self.versioning == ENABLED:
            version_id = version_order.new_id(new.modified_us, self._nonce)
        if (
            before is not None
            and versions.is_gone(before, self.versioning)
            and is_over(before, self._now_us)
        ):
            expired = versions.alone(before)
            if self._may_go(expired):
                before = versions.without(before, expired)
        if version_id == NULL:
            for one in versions.history(before):
                if one.version_id == NULL:
                    self._check_removal(one)
        if before is not None and (version_id != NULL or before.version_id != NULL):
            if before.body_size and not before.manifest and not before.aside:
                if inline not in self.moved:
                    raise InlineBody(inline)
                written = self.moved[inline]
                before = replace(before, manifest=(written.extent,))
                stamp = min(stamp, written.stamp)
            if new.manifest:  # a copy of one of them names what it names
                named = versions.changed(
                    before,
                    lambda one: one.manifest == new.manifest,
                    lambda one: replace(one, shared=True, borrowed=False),
                )
                if named is not None:
                    before, new = named, replace(new, shared=True, borrowed=False)
            before = self._short(before)
        self.made = versions.above(new, before, version_id)
        return names.object_entry(self.made, b"", stamp=stamp)

    def _short(self, before: ObjectRecord) -> ObjectRecord:
        """A version that is about to be an older one, without what is long of it. Raises LongVersion."""
        alone = versions.alone(before)
        if alone.aside or alone.is_marker:
            return before
        packed = names.encode_object(alone)
        has_many = before.versions is not None and before.versions.older_count >= versions.MANY
        if len(packed) <= (self._long_bytes // 8 if has_many else self._long_bytes):
            return before
        if packed not in self.aside:
            raise LongVersion(alone)
        return versions.put_aside(before, self.aside[packed])

    def _without(
        self, history: list[ObjectRecord], removed: set[bytes], inline: bytes
    ) -> NewRecord:
        """Return the entry for `history` without the `removed` ids. Raises VersionAside."""
        if NULL in removed:
            history = version_order.flag_null_position(history)
        remaining = [version for version in history if version.version_id not in removed]
        return self._left(remaining, b"" if history[0].version_id in removed else inline)

    def _left(self, kept: list[ObjectRecord], inline: bytes) -> NewRecord:
        """The entry of the versions that are left, the newest with all that it has. Raises VersionAside."""
        stamp = wire.NOTHING_NEW
        if kept and kept[0].aside:
            name = kept[0].aside
            if name not in self.fetched:
                raise VersionAside(name)
            rest, stamp = self.fetched[name]
            newest = versions.whole(kept[0], rest)
            told = replace(newest.versions or Versions(NULL), aside="")
            kept = [replace(newest, versions=told, shared=True, borrowed=False), *kept[1:]]
        self.made = versions.joined(kept)
        if self.made is None:
            return NewRecord(envelope.NIL)
        return names.object_entry(self.made, inline, stamp=stamp)


class Decision(Succession):
    """A `Decide` of `Registers`, which may ask several times.

    `shared`, `borrowed`: see `ObjectRecord`. Who goes on naming the same blobs owns them as before. `source`: what this is a
    copy of, when that is the same object.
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
        super().__init__(env, check)
        self._draft = draft
        self.body = body
        self._owning = (shared and bool(body.manifest), borrowed)
        self._source = source
        self.made: ObjectRecord

    def __call__(self, current: Stored) -> NewRecord:
        """The new record. Raises what `check` does."""
        before = stored_record(current)
        old = None if before is None or is_over(before, self._env.wall_us()) else before
        if self._source is not None:
            self._check_source(self._source, before, old)
        if self._check is not None:
            self._check(old)
        draft, body = self._draft, self.body
        attributes = draft.attributes
        if self.versioning:
            attributes = object_lock.with_default(attributes, self._container, self.begun_us)
        shared, borrowed = self._owning
        if old is not None and body.manifest and old.manifest == body.manifest:
            shared, borrowed = old.shared, old.borrowed
        self.made = ObjectRecord(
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
            entry = self._above(self.made, before, current.inline, stamp=body.stamp)
            return entry._replace(inline=body.inline)
        return names.object_entry(self.made, body.inline, stamp=body.stamp)

    def _check_source(
        self, source: ObjectRecord, before: ObjectRecord | None, old: ObjectRecord | None
    ) -> None:
        """It still is what was found: where versions are kept, one of them."""
        if not self.versioning:
            unchanged(source, None)(old)
        elif _as_told(source) not in map(_as_told, versions.history(before)):
            raise source_changed()


class Deletion(Succession):
    """The end of an object, or a marker above its versions. `deleted` is what was there."""

    def __init__(self, env: Env, check: Check | None = None) -> None:
        super().__init__(env, check)
        self.deleted: ObjectRecord | None = None

    def __call__(self, current: Stored) -> NewRecord:
        """Nothing, or the marker. Raises what `check` does, and NotFound where no marker is made."""
        before = stored_record(current)
        old = None if before is None or is_over(before, self._env.wall_us()) else before
        if self._check is not None:
            self._check(old)
        self.deleted = old
        if self.versioning:
            marker = Versions(NULL, marker=True)
            new = ObjectRecord(self._later_than(before), 0, "", "", {}, (), 0, versions=marker)
            return self._above(new, before, current.inline, stamp=wire.NOTHING_NEW)
        if before is None:
            raise NotFound("NoSuchObject", "there is no such object")
        self.made = None
        return NewRecord(envelope.NIL)


class Removal(Succession):
    """Permanent deletion of versions of one key in a single mutation.

    `results` has one item per request: the deleted version, or the error that rejected it.
    """

    def __init__(self, env: Env, requests: Sequence[VersionDelete]) -> None:
        super().__init__(env, None)
        self._requests = requests
        self.results: list[ObjectRecord | RingstackError] = []

    def __call__(self, current: Stored) -> NewRecord:
        """Return the remaining versions. Raises NothingRemoved if every request is rejected."""
        history = versions.history(stored_record(current))
        remaining = {version.version_id: version for version in history}
        self.results = []
        for request in self._requests:
            try:
                self.results.append(self._remove(request, remaining))
            except TimeNeeded:
                raise
            except (Refused, Corrupt) as error:
                self.results.append(error)
        removed = {version.version_id for version in history} - remaining.keys()
        if not removed:
            raise NothingRemoved
        return self._without(history, removed, current.inline)

    def _remove(self, request: VersionDelete, remaining: dict[bytes, ObjectRecord]) -> ObjectRecord:
        version = remaining.get(request.version_id)
        if version is None:
            raise no_version()
        if request.check is not None:
            request.check(version)
        self._check_removal(version, bypass=request.bypass_lock)
        return remaining.pop(request.version_id)


class NothingRemoved(Refused):
    """Signal that a `Removal` rejected all its requests, so the register stays unchanged."""

    def __init__(self) -> None:
        super().__init__("NothingRemoved", "none of the versions could be deleted")


class Pruning(Succession):
    """The end of those versions that `choose` names, of all there are, newest first; what is locked stays. `deleted` are they."""

    def __init__(self, env: Env, choose: Choose) -> None:
        super().__init__(env, None)
        self._choose = choose
        self.deleted: list[ObjectRecord] = []

    def __call__(self, current: Stored) -> NewRecord | None:
        """What is left; None when all stay."""
        before = stored_record(current)
        found = versions.history(before)
        chosen = set(map(id, self._choose(found)))
        self.deleted = [one for one in found if id(one) in chosen and self._may_go(one)]
        if self.deleted and self.deleted[0] is found[0] and len(self.deleted) < len(found):
            del self.deleted[0]  # else one that stays would be the object again
        if not self.deleted:
            return None
        return self._without(found, {gone.version_id for gone in self.deleted}, current.inline)


class Expiry(Succession):
    """The end of an object whose time has come. It has the effect of a DELETE.

    The caller sets `container_versioning` after `VersioningNeeded`. `stage` is the container's
    stage, which is 0 only if versioning has never been enabled.
    """

    def __init__(self, env: Env, now_us: int, stage: int) -> None:
        super().__init__(env, None)
        self._stage = stage
        self.container_versioning: str | None = None
        self._now_us = now_us

    def __call__(self, current: Stored) -> NewRecord | None:
        """What is left, or the marker. Raises PreconditionFailed("NotExpired")."""
        record = stored_record(current)
        if record is None:
            return None
        if not record.expired(self._now_us) or object_lock.is_locked(
            record.attributes, self._now_us
        ):
            raise PreconditionFailed("NotExpired", "a newer version does not expire yet")
        if not versions.is_gone(record, self._versioning_of(record)):
            self.under(ENABLED, {}, sys.maxsize)  # who ends it does not know where to put it aside
            marker = Versions(NULL, marker=True)
            new = ObjectRecord(self._later_than(record), 0, "", "", {}, (), 0, versions=marker)
            kept = replace(record, expires_s=0, expires_in=None)
            return self._above(new, kept, current.inline, stamp=wire.NOTHING_NEW)
        self.made = versions.ended(record, self._now_us)
        return NewRecord(envelope.NIL) if self.made is None else names.object_entry(self.made, b"")

    def _versioning_of(self, record: ObjectRecord) -> str:
        if record.version_id != NULL:
            return ENABLED
        if record.expires_in is None:
            # An internal record, or one from an earlier release that does not name its container.
            # If the container may be versioned, keeping the version is the safe choice.
            return ENABLED if self._stage else ""
        if self.container_versioning is None:
            raise VersioningNeeded(*record.expires_in)
        return self.container_versioning


def _as_told(version: ObjectRecord) -> ObjectRecord:
    """A version without what it says of others, which may change at any time."""
    return replace(versions.alone(version), shared=False, borrowed=False)


def no_version() -> NotFound:
    """There is the object perhaps, but not this version of it."""
    return NotFound("NoSuchVersion", "there is no such version")


def unchanged(source: ObjectRecord, check: Check | None) -> Check:
    """The condition of a copy onto itself: it is still what was found, and `check`, the client's."""

    def told(record: ObjectRecord) -> tuple[Any, ...]:
        described = (record.content_type, record.attributes, record.expires_s)
        return (record.manifest, record.etag, *described)

    def both(record: ObjectRecord | None) -> None:
        if record is None or told(record) != told(source):
            raise source_changed()
        if check is not None:
            check(record)

    return both


def source_changed() -> PreconditionFailed:
    """Look again, and copy what is there then."""
    return PreconditionFailed("SourceChanged", "the source changed while it was copied")
