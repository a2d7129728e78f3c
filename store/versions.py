"""The versions of an object: what a change makes of all of them. Pure.

One record decides. It is the newest version, and has all older ones in itself: whole, but for their bytes, which are in blobs. So
whatever happens to any version is one change of one register, and nothing has to be kept in step with anything. What is long of an older
version, as the manifest of an object of thousands of parts is, lies aside in a record of its own, lest all readers fetch it.

As Amazon has it: while versioning is on, each change makes a version with an id of its own, and a deletion makes a marker. While it is
suspended, changes make the null version, in the place of the one before. What was stored before versioning was on is the null version too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from msgspec.structs import replace

from store import names
from store.record import ObjectRecord, Versions

ATTRIBUTE = "versioning"  # of a container: one of these, or none when it never was on
ENABLED = "enabled"
SUSPENDED = "suspended"
NULL = b""
ID_BYTES = 16
LONG_BYTES = 4096  # of a version's record, beyond which it is put aside
MANY = 1000  # where there are so many, an eighth of it is long
SHORT_CHARS = 256  # attributes that stay
TAGS = "s3:tags"  # they stay, too: rules look for them
REMOVED = "\0"  # for a long attribute that a version aside still has


def history(record: ObjectRecord | None) -> list[ObjectRecord]:
    """All versions, newest first, each by itself."""
    if record is None:
        return []
    return [alone(record), *names.older_of(record)]


def alone(record: ObjectRecord) -> ObjectRecord:
    """A version without those before it."""
    versions = record.versions
    if versions is None or not versions.older_count:
        return record
    return replace(record, versions=replace(versions, older=b"", older_count=0, older_size=0))


def put_aside(record: ObjectRecord, name: str) -> ObjectRecord:
    """What stays of a version, and all before it, when the record `name` has the rest."""
    long = _long(record)
    short = {key: text for key, text in record.attributes.items() if key not in long}
    told = replace(record.versions or Versions(NULL), aside=name)
    kept = {"manifest": (), "parts": (), "shared": False, "borrowed": False}
    return replace(record, attributes=short, versions=told, **kept)


def whole(version: ObjectRecord, rest: ObjectRecord) -> ObjectRecord:
    """A version with what was put aside; what has been changed since is as it is now."""
    attributes = _long(rest) | version.attributes
    return replace(
        version,
        attributes={key: text for key, text in attributes.items() if text != REMOVED},
        manifest=rest.manifest,
        parts=rest.parts,
        shared=rest.shared,
        borrowed=rest.borrowed,
    )


def with_aside(changed: ObjectRecord, rest: ObjectRecord) -> ObjectRecord:
    """What stays of a whole version that was changed, such that `whole` gives the same again."""
    long = _long(rest)
    told = {key: text for key, text in changed.attributes.items() if long.get(key) != text}
    removed = dict.fromkeys(long.keys() - changed.attributes.keys(), REMOVED)
    kept = {"manifest": (), "parts": (), "shared": False, "borrowed": False}
    return replace(changed, attributes=told | removed, **kept)


def _long(record: ObjectRecord) -> dict[str, str]:
    return {
        key: text
        for key, text in record.attributes.items()
        if len(text) > SHORT_CHARS and key != TAGS
    }


def joined(versions: Sequence[ObjectRecord]) -> ObjectRecord | None:
    """The record that has these versions, newest first; None when there are none."""
    if not versions:
        return None
    newest, older = versions[0], versions[1:]
    told = Versions(
        newest.version_id,
        newest.is_marker,
        names.pack_all(older),
        len(older),
        sum(one.size for one in older),
        newest.aside,
        newest.versions is not None and newest.versions.below_null,
    )
    return replace(newest, versions=None if told == Versions(NULL) else told)


def above(new: ObjectRecord, old: ObjectRecord | None, version_id: bytes) -> ObjectRecord:
    """`new` (a marker or not) as the newest version, with an id of its own or, `NULL`, in the place of the null version."""
    marker = new.is_marker
    if old is None:
        return replace(new, versions=Versions(version_id, marker))
    if version_id == NULL:
        kept = [one for one in history(old) if one.version_id != NULL]
        whole = joined([replace(new, versions=Versions(NULL, marker)), *kept])
        assert whole is not None
        return whole
    before = old.versions or Versions(NULL)
    count, size = before.older_count, before.older_size
    older = names.pack_older(alone(old), before.older, count)
    return replace(new, versions=Versions(version_id, marker, older, count + 1, size + old.size))


def is_gone(expired: ObjectRecord, versioning: str) -> bool:
    """Return True if expiry removes this version for good, under the container's `versioning`.

    Expiry acts like a DELETE without a version id. It removes only the null version, and only
    while versioning is not enabled.
    """
    return versioning != ENABLED and expired.version_id == NULL and not expired.is_marker


def ended(record: ObjectRecord, now_us: int) -> ObjectRecord | None:
    """What is left when the null version has expired, being the newest: a marker, lest an older one comes back; None when there is none."""
    older = names.older_of(record)
    if not older:
        return None
    marker = Versions(record.version_id, marker=True)
    return joined([ObjectRecord(now_us, 0, "", "", {}, (), 0, versions=marker), *older])


def changed(
    record: ObjectRecord,
    is_meant: Callable[[ObjectRecord], bool],
    change: Callable[[ObjectRecord], ObjectRecord],
) -> ObjectRecord | None:
    """The record with a change of the newest version that is meant; None when there is none."""
    if is_meant(record):
        return change(record)
    versions = history(record)
    for number, one in enumerate(versions[1:], 1):
        if is_meant(one):
            versions[number] = change(one)
            return joined(versions)
    return None


def without(record: ObjectRecord, gone: ObjectRecord) -> ObjectRecord | None:
    """What is left when one version has gone."""
    return joined([one for one in history(record) if one is not gone and one != gone])


def dropped(old: ObjectRecord, new: ObjectRecord | None) -> Iterable[ObjectRecord]:
    """Versions whose bytes nothing of `new` has any more."""
    if old.versions is None and (new is None or new.versions is None):
        return () if new is not None and new.manifest == old.manifest else (old,)
    if _has_all(old, new):
        return ()
    left = history(new)
    manifests = {one.manifest for one in left}
    known = {(one.version_id, one.modified_us) for one in left}
    return [
        one
        for one in history(old)
        if one.manifest not in manifests and (one.version_id, one.modified_us) not in known
    ]


def left_aside(old: ObjectRecord, new: ObjectRecord | None) -> set[str]:
    """Records aside that belong to versions of `old` and to none of `new`."""
    if old.versions is None or _has_all(old, new):
        return set()
    kept = {one.aside for one in history(new)}
    return {one.aside for one in history(old)} - kept


def _has_all(old: ObjectRecord, new: ObjectRecord | None) -> bool:
    """Nothing was replaced, only something added."""
    before = 0 if old.versions is None else old.versions.older_count
    return new is not None and new.versions is not None and new.versions.older_count == before + 1
