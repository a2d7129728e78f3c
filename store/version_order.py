"""Version IDs that encode their position, so a marker outlives its version. Pure.

An ID has 16 bytes: the creation time (7 bytes, microseconds since 1970, big-endian), 6 random bytes
and a 3-byte format tag. The versions of one key have strictly increasing creation times.

Two kinds of ID carry no time: that of the null version, and the random IDs that earlier releases
wrote. When the null version is deleted, the versions below it are flagged instead.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from store.record import ListQuery, ObjectRecord, VersionSummary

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


def versions_after(
    history: Sequence[ObjectRecord], marker: bytes, *, reverse: bool
) -> list[ObjectRecord]:
    """Return the versions that follow `marker`, in listing order.

    `history` has all versions of one key, newest first. If the marker's position is unknown, the
    result is empty. A repeated row could cause a cleanup job to delete a version that it meant to
    keep.
    """
    ids = [version.version_id for version in history]
    marker_us = creation_us(marker)
    if marker in ids:
        index = ids.index(marker)
        newer, older = list(history[:index]), list(history[index + 1 :])
    elif marker_us is not None:
        newer = [version for version in history if _position_us(version) > marker_us]
        older = [version for version in history if _position_us(version) < marker_us]
    elif not marker:
        newer = [version for version in history if not _was_below_null(version)]
        older = [version for version in history if _was_below_null(version)]
    else:
        return []
    return newer[::-1] if reverse else older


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


def flag_null_position(history: Sequence[ObjectRecord]) -> list[ObjectRecord]:
    """Return `history` (newest first) with `below_null` set on the versions older than null.

    Call this before the null version is removed.
    """
    flagged = []
    below_null = False
    for version in history:
        if not version.version_id:
            below_null = True
            flagged.append(version)
        else:
            assert version.versions is not None
            info = replace(version.versions, below_null=below_null)
            flagged.append(replace(version, versions=info))
    return flagged


def _position_us(version: ObjectRecord) -> int:
    # A Swift POST advances modified_us, so the immutable time in the id takes precedence.
    created_us = creation_us(version.version_id)
    return version.modified_us if created_us is None else created_us


def _was_below_null(version: ObjectRecord) -> bool:
    return version.versions is not None and version.versions.below_null
