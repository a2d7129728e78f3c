"""Operations on the version history of an object. Pure.

One record is authoritative. It is the newest version and embeds all older ones, except for their
bodies, which are in blobs. Any change to any version is therefore one mutation of one register, and
nothing else must be kept in sync.

Long fields of an older version, such as a manifest with thousands of parts, move to a separate
overflow record so that readers need not fetch them.

The semantics follow Amazon S3. While versioning is enabled, each write creates a version with a new
ID, and a deletion creates a delete marker. While it is suspended, each change replaces the null
version. An object stored before versioning was enabled is also the null version.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from msgspec.structs import replace

from store import names
from store.record import ObjectRecord, Versions

# Container attribute. It is ENABLED or SUSPENDED, or absent if versioning was never enabled.
ATTRIBUTE = "versioning"
ENABLED = "enabled"
SUSPENDED = "suspended"
NULL = b""
ID_BYTES = 16
LONG_BYTES = 4096  # Record size above which an older version moves to an overflow record.
MANY_VERSIONS = 1000  # With this many older versions, the limit is an eighth of LONG_BYTES.
SHORT_CHARS = 256  # Attributes up to this length stay in the main record.
TAGS = "s3:tags"  # Tags always stay in the main record, because lifecycle rules read them.
REMOVED = "\0"  # Marks a deleted long attribute that the overflow record still contains.


def history(record: ObjectRecord | None) -> list[ObjectRecord]:
    """Return all versions as separate records, newest first."""
    if record is None:
        return []
    return [without_history(record), *names.older_versions(record)]


def without_history(record: ObjectRecord) -> ObjectRecord:
    """Return a version without its older versions."""
    versions = record.versions
    if versions is None or not versions.older_count:
        return record
    return replace(record, versions=replace(versions, older=b"", older_count=0, older_size=0))


def strip_overflow(record: ObjectRecord, name: str) -> ObjectRecord:
    """Return the record without the long fields that overflow record `name` holds."""
    long = _long_attributes(record)
    short = {key: text for key, text in record.attributes.items() if key not in long}
    version_info = replace(record.versions or Versions(NULL), overflow=name)
    cleared = {"manifest": (), "parts": (), "shared": False, "borrowed": False}
    return replace(record, attributes=short, versions=version_info, **cleared)


def merge_overflow(version: ObjectRecord, overflow: ObjectRecord) -> ObjectRecord:
    """Merge a version with its overflow record. Later changes take precedence."""
    attributes = _long_attributes(overflow) | version.attributes
    return replace(
        version,
        attributes={key: text for key, text in attributes.items() if text != REMOVED},
        manifest=overflow.manifest,
        parts=overflow.parts,
        shared=overflow.shared,
        borrowed=overflow.borrowed,
    )


def restrip_overflow(changed: ObjectRecord, overflow: ObjectRecord) -> ObjectRecord:
    """Return a modified version without the fields that its overflow record already holds.

    Long attributes that were changed or removed are recorded in the result, so that
    `merge_overflow(result, overflow)` restores `changed`.
    """
    long = _long_attributes(overflow)
    overrides = {key: text for key, text in changed.attributes.items() if long.get(key) != text}
    removed = dict.fromkeys(long.keys() - changed.attributes.keys(), REMOVED)
    cleared = {"manifest": (), "parts": (), "shared": False, "borrowed": False}
    return replace(changed, attributes=overrides | removed, **cleared)


def _long_attributes(record: ObjectRecord) -> dict[str, str]:
    return {
        key: text
        for key, text in record.attributes.items()
        if len(text) > SHORT_CHARS and key != TAGS
    }


def combine(versions: Sequence[ObjectRecord]) -> ObjectRecord | None:
    """Combine versions, newest first, into one record, or return None if empty."""
    if not versions:
        return None
    newest, older = versions[0], versions[1:]
    version_info = Versions(
        newest.version_id,
        newest.is_marker,
        names.pack_all(older),
        len(older),
        sum(version.size for version in older),
        newest.overflow,
        newest.versions is not None and newest.versions.below_null,
    )
    return replace(newest, versions=None if version_info == Versions(NULL) else version_info)


def push_version(new: ObjectRecord, old: ObjectRecord | None, version_id: bytes) -> ObjectRecord:
    """Return `new`, which may be a delete marker, as the newest version above `old`.

    If `version_id` is NULL, it replaces the null version.
    """
    marker = new.is_marker
    if old is None:
        return replace(new, versions=Versions(version_id, marker))
    if version_id == NULL:
        others = [version for version in history(old) if version.version_id != NULL]
        record = combine([replace(new, versions=Versions(NULL, marker)), *others])
        assert record is not None
        return record
    before = old.versions or Versions(NULL)
    count, size = before.older_count, before.older_size
    older = names.pack_older(without_history(old), before.older, count)
    return replace(new, versions=Versions(version_id, marker, older, count + 1, size + old.size))


def is_removed_by_expiry(expired: ObjectRecord, versioning: str) -> bool:
    """Return True if expiry permanently removes this version under `versioning`.

    Expiry acts like a DELETE without a version ID. It removes only the null version, and only while
    versioning is not enabled.
    """
    return versioning != ENABLED and expired.version_id == NULL and not expired.is_marker


def after_expiry(record: ObjectRecord, now_us: int) -> ObjectRecord | None:
    """Return the record that remains after the current null version expires.

    A delete marker keeps older versions from becoming current. Without older versions, the result
    is None.
    """
    older = names.older_versions(record)
    if not older:
        return None
    marker = Versions(record.version_id, marker=True)
    return combine([ObjectRecord(now_us, 0, "", "", {}, (), 0, versions=marker), *older])


def update_version(
    record: ObjectRecord,
    matches: Callable[[ObjectRecord], bool],
    change: Callable[[ObjectRecord], ObjectRecord],
) -> ObjectRecord | None:
    """Apply `change` to the newest version that matches the predicate, or return None."""
    if matches(record):
        return change(record)
    versions = history(record)
    for number, version in enumerate(versions[1:], 1):
        if matches(version):
            versions[number] = change(version)
            return combine(versions)
    return None


def without_version(record: ObjectRecord, removed: ObjectRecord) -> ObjectRecord | None:
    """Return the record without the given version, or None if nothing remains."""
    return combine(
        [version for version in history(record) if version is not removed and version != removed]
    )


def dropped_versions(old: ObjectRecord, new: ObjectRecord | None) -> Iterable[ObjectRecord]:
    """Return the versions of `old` whose bodies `new` no longer references."""
    if old.versions is None and (new is None or new.versions is None):
        return () if new is not None and new.manifest == old.manifest else (old,)
    if _only_added_version(old, new):
        return ()
    remaining = history(new)
    manifests = {version.manifest for version in remaining}
    identities = {(version.version_id, version.modified_us) for version in remaining}
    return [
        version
        for version in history(old)
        if version.manifest not in manifests
        and (version.version_id, version.modified_us) not in identities
    ]


def unused_overflow_names(old: ObjectRecord, new: ObjectRecord | None) -> set[str]:
    """Return the names of overflow records that `old` uses and `new` does not."""
    if old.versions is None or _only_added_version(old, new):
        return set()
    still_used = {version.overflow for version in history(new)}
    return {version.overflow for version in history(old)} - still_used


def _only_added_version(old: ObjectRecord, new: ObjectRecord | None) -> bool:
    """Return True if `new` only added a version to `old`."""
    before = 0 if old.versions is None else old.versions.older_count
    return new is not None and new.versions is not None and new.versions.older_count == before + 1
