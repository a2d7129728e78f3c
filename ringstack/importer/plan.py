"""The comparison of one key's versions in the source and in the destination. Pure."""

from __future__ import annotations

import hashlib
import heapq
from collections.abc import Sequence
from typing import NamedTuple

from core.timestamps import SECOND_US
from store.history.version_order import NONCE_BYTES, TIME_BYTES

NULL = "null"


class Version(NamedTuple):
    """A row of a listing.

    Attributes:
        listed: The version's tags and locks as JSON, or "" if the listing lacks them.
        applied: The tags and locks that the import last gave to the copy, or "" if unknown.
    """

    key: str
    id: str
    modified_us: int
    etag: str = ""
    size: int = 0
    is_marker: bool = False
    is_latest: bool = False
    listed: str = ""
    applied: str = ""

    @property
    def nonce(self) -> str:
        """The part of a copy's version ID that identifies this source version."""
        return (
            ""
            if self.id == NULL
            else hashlib.sha256(self.id.encode()).hexdigest()[: 2 * NONCE_BYTES]
        )


class Plan(NamedTuple):
    """The differences for one key. Every list has the oldest version first.

    Attributes:
        equal: Each source version that has a copy, with that copy.
        new: The source versions that are newer than all of `equal`.
        gaps: The other source versions without a copy.
        deleted: Each former source version whose copy remains, with that copy.
        has_conflict: A version that was not imported is current, or would be replaced.
    """

    equal: list[tuple[Version, Version]]
    new: list[Version]
    gaps: list[Version]
    deleted: list[tuple[Version, Version]]
    has_conflict: bool


def oldest_first(listed: Sequence[Version]) -> list[Version]:
    """Reverse the rows of a key. Some services list all delete markers after the other versions."""
    rows = list(enumerate(reversed(listed)))
    kinds = [[row for row in rows if bool(row[1].is_marker) == kind] for kind in (False, True)]
    merged = heapq.merge(*kinds, key=lambda row: (row[1].is_latest, row[1].modified_us, row[0]))
    return [version for _, version in merged]


def plan_key(
    source: Sequence[Version], former: Sequence[Version], destination: Sequence[Version]
) -> Plan:
    """Compare two histories, oldest first. `former` has the versions of earlier source listings."""
    copies = {copy.id[2 * TIME_BYTES :][: 2 * NONCE_BYTES]: copy for copy in destination}

    def take_copy(version: Version) -> Version | None:
        copy = copies.get(version.nonce)
        if copy is None or (copy.etag, copy.size, copy.is_marker) != (
            version.etag,
            version.size,
            version.is_marker,
        ):
            return None
        # Listings show seconds. The store delays a null version that precedes an older version.
        delay_s = copy.modified_us // SECOND_US - version.modified_us // SECOND_US
        is_same = version.id != NULL or delay_s == 0 or (delay_s > 0 and copy is not destination[0])
        return copies.pop(version.nonce) if is_same else None

    equal, new, gaps = [], list[Version](), []
    for version in source:
        if copy := take_copy(version):
            equal.append((version, copy))
            gaps += new
            new = []
        else:
            new.append(version)
    deleted = [(version, copy) for version in former if (copy := take_copy(version))]
    replaces_null = any(version.id == NULL for version in new)
    if any(version.id == NULL for version in source):
        deleted = [pair for pair in deleted if pair[1].id != NULL]
    is_hidden = bool(source and destination) and destination[-1] in copies.values()
    # The lifecycle rules of both services may have expired the same object.
    if is_hidden and destination[-1].is_marker and (new or source[-1].is_marker):
        is_hidden = False
    return Plan(equal, new, gaps, deleted, is_hidden or (replaces_null and "" in copies))
