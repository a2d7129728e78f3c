"""Version IDs that encode their position, so a marker outlives its version. Pure.

An ID has 16 bytes: the creation time (7 bytes, microseconds since 1970, big-endian), 6 random bytes
and a 3-byte format tag. The versions of one key have strictly increasing creation times.

Two kinds of ID carry no time: that of the null version, and the random IDs that earlier releases
wrote. When the null version is deleted, the versions below it are flagged instead.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from core.errors import PreconditionFailed
from store.record import Entry, ListQuery, ObjectRecord, Original, PageRef, VersionSummary

TIME_BYTES = 7
NONCE_BYTES = 6
FORMAT_TAG = b"\x9e\x71\x01"


def new_id(created_us: int, nonce: bytes) -> bytes:
    """Return the id of a version created at `created_us`; `nonce` has `NONCE_BYTES` bytes."""
    return created_us.to_bytes(TIME_BYTES, "big") + nonce + FORMAT_TAG


def creation_us(version_id: bytes) -> int | None:
    """Return the creation time in an id (microseconds since 1970), or None if it has none."""
    if not version_id.endswith(FORMAT_TAG):
        return None
    return int.from_bytes(version_id[:TIME_BYTES], "big")


def place_original(original: Original, newest: ObjectRecord | None) -> tuple[bytes, int]:
    """Return the ID and the modification time of an imported version that follows `newest`.

    Raises:
        PreconditionFailed: `newest` is not the expected predecessor (OtherPredecessor).
    """
    if original.predecessor != (newest and (newest.version_id, newest.etag)):
        raise PreconditionFailed("OtherPredecessor", "the key has another newest version")
    created_us = max(original.modified_us, position_us(newest) + 1 if newest else 0)
    if original.nonce:
        return new_id(created_us, original.nonce), original.modified_us
    # Only its modification time orders the null version among others.
    has_others = newest and newest.versions and (newest.version_id or newest.versions.older_count)
    return b"", created_us if has_others else original.modified_us


def paging_marker(version: VersionSummary, *, is_latest: bool) -> bytes:
    """Return a marker that resumes a listing after `version`, even if that version is deleted.

    The marker is the version ID if the ID encodes a creation time, or if `version` is the null
    version and the latest one. Otherwise the marker is built from the modification time. This
    applies to the random IDs of earlier releases, and to an older null version, which a write would
    move to the top.
    """
    is_latest_null = is_latest and not version.version_id
    if is_latest_null or creation_us(version.version_id) is not None:
        return version.version_id
    return new_id(version.modified_us, bytes(NONCE_BYTES))


def may_contain(page: PageRef, version_id: bytes) -> bool:
    """Return True unless the summary of a page shows that the version is not in or below it."""
    created_us = creation_us(version_id)
    if created_us is None:
        return page.has_random_id if version_id else page.has_null
    return page.oldest_us <= created_us <= page.newest_us


def spans_marker(page: PageRef, marker: bytes) -> bool:
    """Return True if a page may have a listing's marker, or versions on both sides of it."""
    return may_contain(page, marker) or (not marker and page.below_null is None)


def entries_after(history: Sequence[Entry], marker: bytes, *, reverse: bool) -> list[Entry]:
    """Return the entries that a listing shows after `marker`, newest first.

    `history` has all entries of one key, newest first, and no page for which `spans_marker` holds.
    If the marker's position is unknown, the result is empty. A repeated row could cause a cleanup
    job to delete a version that it meant to keep.
    """
    ids = [entry.version_id if isinstance(entry, ObjectRecord) else None for entry in history]
    marker_us = creation_us(marker)
    if marker in ids:
        index = ids.index(marker)
        newer, older = list(history[:index]), list(history[index + 1 :])
    elif marker_us is not None:
        newer = [entry for entry in history if position_us(entry) > marker_us]
        older = [entry for entry in history if position_us(entry) < marker_us]
    elif not marker:
        newer = [entry for entry in history if not is_below_null(entry)]
        older = [entry for entry in history if is_below_null(entry)]
    else:
        return []
    return newer if reverse else older


def lists_marker_key(query: ListQuery) -> bool:
    """Return True if the listing can include versions of the key `query.marker` itself.

    The key must match the prefix, precede `end_marker` in listing order, and not be collapsed into
    a common prefix.
    """
    key = query.marker
    if not key or not key.startswith(query.prefix):
        return False
    if query.delimiter and query.delimiter in key[len(query.prefix) :]:
        return False
    if not query.end_marker:
        return True
    return key > query.end_marker if query.reverse else key < query.end_marker


def flag_null_position(history: Sequence[Entry]) -> list[Entry]:
    """Return `history` (newest first) with `below_null` set on the entries older than null.

    Call this before the null version is removed, with its page opened.
    """
    flagged: list[Entry] = []
    below_null = False
    for entry in history:
        if isinstance(entry, ObjectRecord) and not entry.version_id:
            below_null = True
            flagged.append(entry)
        else:
            flagged.append(_with_flag(entry, below_null=below_null))
    return flagged


def entries_below(page: PageRef, stored: Sequence[Entry]) -> list[Entry]:
    """Return the `stored` entries of a page, with the `below_null` that its reference overrides."""
    if page.below_null is None:
        return list(stored)
    return [_with_flag(entry, below_null=page.below_null) for entry in stored]


def _with_flag(entry: Entry, *, below_null: bool) -> Entry:
    if isinstance(entry, PageRef):
        return replace(entry, below_null=below_null)
    if entry.versions is None or entry.versions.below_null == below_null:
        return entry
    return replace(entry, versions=replace(entry.versions, below_null=below_null))


def position_us(entry: Entry) -> int:
    """Return the time that orders a version in listings, or that of a page's oldest version."""
    if isinstance(entry, PageRef):
        return entry.oldest_us
    # A Swift POST advances modified_us, so the immutable time in the id takes precedence.
    created_us = creation_us(entry.version_id)
    return entry.modified_us if created_us is None else created_us


def is_below_null(entry: Entry) -> bool:
    """Return True if an entry is older than the most recently deleted null version."""
    if isinstance(entry, PageRef):
        return bool(entry.below_null)
    return entry.versions is not None and entry.versions.below_null
