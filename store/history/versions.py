"""Operations on the version history of an object. Pure.

One record is authoritative. It is the newest version, and embeds the entries of the older ones. An
entry is a version without its body, or a reference to an immutable page of entries
(`store.history.paged_history`). Any change to any version therefore commits in one register
mutation.

Long fields of an older version, such as a manifest with thousands of parts, move to a separate
overflow record so that readers need not fetch them.

The semantics follow Amazon S3. While versioning is enabled, each write creates a version with a new
ID, and a deletion creates a delete marker. While it is suspended, each change replaces the null
version. An object stored before versioning was enabled is also the null version.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from store import names
from store.record import Entry, ObjectName, ObjectRecord, PageRef, Versions

# Container attribute. It is ENABLED or SUSPENDED, or absent if versioning was never enabled.
ATTRIBUTE = "versioning"
ENABLED = "enabled"
SUSPENDED = "suspended"
NULL = b""
ID_BYTES = 16
LONG_BYTES = 4096  # Record size above which an older version moves to an overflow record.
SHORT_CHARS = 256  # Attributes up to this length stay in the main record.
TAGS = "s3:tags"  # Tags always stay in the main record, because lifecycle rules read them.
REMOVED = "\0"  # Marks a deleted long attribute that the overflow record still contains.


KnownPages = Mapping[bytes, Sequence[Entry]]  # The entries of pages, by page ID.


def history(record: ObjectRecord | None) -> list[Entry]:
    """Return the newest version and the record's older entries, newest first."""
    if record is None:
        return []
    return [without_history(record), *names.older_entries(record)]


def known_history(record: ObjectRecord | None, pages: KnownPages) -> list[Entry]:
    """Return the history of a record, with the entries of `pages` in place of their references."""
    entries = history(record)
    while pages and any(isinstance(entry, PageRef) and entry.id in pages for entry in entries):
        entries = [
            child
            for entry in entries
            for child in (pages.get(entry.id, [entry]) if isinstance(entry, PageRef) else [entry])
        ]
    return entries


def only_versions(entries: Iterable[Entry]) -> list[ObjectRecord]:
    """Return the entries that are versions."""
    return [entry for entry in entries if isinstance(entry, ObjectRecord)]


def has_id(entry: Entry, version_id: bytes) -> bool:
    """Return True if the entry is the version `version_id`."""
    return isinstance(entry, ObjectRecord) and entry.version_id == version_id


def count_of(entry: Entry) -> int:
    """Return the number of versions that an entry stands for."""
    return entry.count if isinstance(entry, PageRef) else 1


def without_history(record: ObjectRecord) -> ObjectRecord:
    """Return a version without its older entries and its page fence."""
    info = record.versions
    if info is None or not (info.older_count or info.page_fence):
        return record
    cleared = replace(info, older=b"", older_count=0, older_size=0, page_fence=0)
    return replace(record, versions=cleared)


def page_fence(record: ObjectRecord) -> int:
    """Return the page fence of a key's record."""
    return 0 if record.versions is None else record.versions.page_fence


def raise_page_fence(record: ObjectRecord) -> ObjectRecord:
    """Return a key's record with a higher page fence."""
    info = record.versions or Versions(NULL)
    return replace(record, versions=replace(info, page_fence=info.page_fence + 1))


def page_record(owner: ObjectName, entries: Sequence[Entry], now_us: int) -> ObjectRecord:
    """Return the record of a page. It has no size, because the key's record counts all versions."""
    info = Versions(NULL, False, names.pack_all(entries), len(entries))
    return ObjectRecord(now_us, 0, "", "", {}, (), 0, part_of=owner, versions=info)


def share_duplicates(entries: Sequence[Entry]) -> list[Entry]:
    """Mark the versions that have the same body as another one as shared.

    Once such versions are in different pages, the deletion of one no longer examines the other.
    """
    counts = Counter(version.manifest for version in only_versions(entries) if version.manifest)
    return [
        replace(entry, shared=True, borrowed=False)
        if isinstance(entry, ObjectRecord) and not entry.shared and counts[entry.manifest] > 1
        else entry
        for entry in entries
    ]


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


def combine(entries: Sequence[Entry], fence: int = 0) -> ObjectRecord:
    """Combine entries, newest first, into one record. The first entry must be a version."""
    newest, older = entries[0], entries[1:]
    assert isinstance(newest, ObjectRecord)
    version_info = Versions(
        newest.version_id,
        newest.is_marker,
        names.pack_all(older),
        sum(map(count_of, older)),
        sum(entry.size for entry in older),
        newest.overflow,
        newest.versions is not None and newest.versions.below_null,
        fence,
    )
    return replace(newest, versions=None if version_info == Versions(NULL) else version_info)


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
    older = names.older_entries(record)
    if not older:
        return None
    marker = ObjectRecord(now_us, 0, "", "", {}, (), 0, versions=Versions(NULL, marker=True))
    return combine([marker, *older], page_fence(record))


def dropped_versions(
    old: ObjectRecord, new: ObjectRecord | None, pages: KnownPages
) -> Iterable[ObjectRecord]:
    """Return the versions of `old` whose bodies `new` no longer references.

    `pages` must have every page that only one of the records references. Otherwise, a version may
    have moved into an unknown page, and the result is empty.
    """
    if old.versions is None and (new is None or new.versions is None):
        return () if new is not None and new.manifest == old.manifest else (old,)
    # A page owns no blobs: its replacement or the key's record has the same versions.
    if old.is_page or _only_added_version(old, new):
        return ()
    before, after = known_history(old, pages), known_history(new, pages)
    if _page_ids(before) != _page_ids(after):
        return ()
    remaining = only_versions(after)
    manifests = {version.manifest for version in remaining}
    identities = {(version.version_id, version.modified_us) for version in remaining}
    return [
        version
        for version in only_versions(before)
        if version.manifest not in manifests
        and (version.version_id, version.modified_us) not in identities
    ]


def _page_ids(entries: Iterable[Entry]) -> set[bytes]:
    return {entry.id for entry in entries if isinstance(entry, PageRef)}


def unused_overflow_names(
    old: ObjectRecord, new: ObjectRecord | None, pages: KnownPages
) -> set[str]:
    """Return the names of overflow records that `old` uses and `new` does not.

    `pages` must have every page that only one of the records references.
    """
    if old.versions is None or _only_added_version(old, new):
        return set()
    before, after = (only_versions(known_history(record, pages)) for record in (old, new))
    return {version.overflow for version in before} - {version.overflow for version in after}


def _only_added_version(old: ObjectRecord, new: ObjectRecord | None) -> bool:
    """Return True if `new` only added a version to `old`."""
    before = 0 if old.versions is None else old.versions.older_count
    return new is not None and new.versions is not None and new.versions.older_count == before + 1
