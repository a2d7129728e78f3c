"""Metadata updates of an object version, subject to its object lock."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from core.env import Env
from core.errors import NotFound
from store import object_lock
from store.contract import Change
from store.history import versions
from store.history.paged_history import PagedHistory
from store.objects.decision import (
    OverflowNeeded,
    TimeNeeded,
    is_deleted_or_expired,
    no_version,
    stored_record,
)
from store.objects.object_records import (
    ObjectRecords,
    no_object,
    note_missing_overflow,
    overflow_name_of,
)
from store.pending_changes import Kind, ObjectChange, change_of
from store.record import ObjectName, ObjectRecord, StoredObject
from store.register.register_types import NewRecord, StoredRecord


async def update_metadata(  # noqa: PLR0913 - the options of `Store.update_object`
    env: Env,
    records: ObjectRecords,
    where: ObjectName,
    container: Mapping[str, str],
    change: Change,
    *,
    touch: bool,
    version_id: bytes | None,
    bypass_lock: bool,
    unless_locked: bool,
) -> StoredObject:
    """Apply `change` to one version, as `Store.update_object` describes.

    `container` holds the attributes of the object's container.
    """
    now_us = env.wall_us()
    confirmed_us: int | None = None
    fetched: dict[str, ObjectRecord] = {}
    pages = PagedHistory(env.random_bytes)
    result: list[tuple[ObjectRecord, bytes]] = []
    effects: list[ObjectChange] = []

    def changed(old: ObjectRecord) -> ObjectRecord:
        rest = None
        if old.overflow:
            if old.overflow not in fetched:
                raise OverflowNeeded(old.overflow)
            rest = fetched[old.overflow]
            old = versions.merge_overflow(old, rest)
        draft = change(old)
        if unless_locked:
            _check_unlocked(old, now_us, confirmed_us)
        object_lock.check_self_contained(container, old.attributes, draft.attributes)
        object_lock.check_change(old.attributes, draft.attributes, now_us, bypass=bypass_lock)
        if object_lock.UNTIL in old.attributes and object_lock.lock_attributes(
            old.attributes
        ) != object_lock.lock_attributes(draft.attributes):
            if confirmed_us is None:
                raise TimeNeeded
            object_lock.check_change(
                old.attributes, draft.attributes, confirmed_us, bypass=bypass_lock
            )
        new = msgspec.structs.replace(
            old,
            modified_us=max(now_us, old.modified_us + 1) if touch else old.modified_us,
            content_type=draft.content_type,
            attributes=draft.attributes,
            expires_s=draft.expires_s,
            expires_in=(where.account, where.container) if draft.expires_s else None,
            etag=draft.etag or old.etag,
            size=old.size if draft.size is None else draft.size,
            parts=draft.parts or old.parts,
        )
        result.append((new, b""))
        effects[:] = [change_of(Kind.TOUCH if touch else Kind.UPDATE, new)._replace(previous=old)]
        return new if rest is None else versions.restrip_overflow(new, rest)

    def decide(current: StoredRecord) -> NewRecord:
        newest = stored_record(current)
        if version_id is not None:
            version = pages.find(current, version_id)
        elif newest is None or is_deleted_or_expired(newest, env.wall_us()):
            raise no_object(where)
        else:
            version = newest
        if version is None or newest is None:
            raise no_version()
        record = changed(version)
        if version.version_id == newest.version_id:
            result[-1] = record, current.inline
        return pages.replace(current, record)

    missed = ""
    while True:
        try:
            outcome = await records.mutate_version(where, pages, decide, lambda: effects)
        except TimeNeeded:
            confirmed_us = await records.lock_time_us()
            continue
        except OverflowNeeded as aside:
            try:
                overflow = await records.get_object(overflow_name_of(where, aside.name))
                fetched[aside.name] = overflow.record
            except NotFound:  # The version has since been deleted or become the newest.
                missed = note_missing_overflow(aside.name, missed)
            continue
        record, inline = result[-1]
        return StoredObject(where, record, inline, outcome.ballot)


def _check_unlocked(version: ObjectRecord, now_us: int, confirmed_us: int | None) -> None:
    """Raise Refused("ObjectLocked") for a locked version, or TimeNeeded to confirm the clock."""
    object_lock.check_removal(version.attributes, now_us, bypass=False)
    if object_lock.UNTIL in version.attributes:
        if confirmed_us is None:
            raise TimeNeeded
        object_lock.check_removal(version.attributes, confirmed_us, bypass=False)
