"""The list of a log's segments, beside them: compaction removes any of them, so only a list tells that one was lost.

A file system that was repaired may lack files, or their ends. What was in them must not be forgotten in silence: where the list is wrong, a
device learns again what it had, which costs time and nothing else.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from core.checksummed_json import with_sum, without_sum
from core.env import Disk
from core.errors import Corrupt
from core.reserved_space import NO_ROOM
from objectd.log.record import LogPosition
from objectd.log.segment_scanner import read_beside

PATH = "log/segments"


class SegmentList(msgspec.Struct, frozen=True):
    """`sizes`: bytes that each of `segments` has at least. `active`: the one that was written; none from it on has been removed.

    Earlier releases tell neither.
    """

    segments: Sequence[int]
    sizes: Sequence[int] = ()
    active: int = 0


def write_list(disk: Disk, sizes: Mapping[int, int], active: int) -> bool:
    """These have to be there from now on. False on a full disk, where the list stays as it was. Raises OSError."""
    kept = [
        number for number, size in sizes.items() if size
    ]  # the name of an empty one is not durable
    told = SegmentList(kept, [sizes[number] for number in kept], active)
    try:
        disk.write_file(PATH, with_sum(msgspec.json.encode(told)))
    except OSError as error:
        if error.errno not in NO_ROOM:
            raise
        return False
    return True


def lost_places(disk: Disk, sizes: Mapping[int, int]) -> list[LogPosition]:
    """What is missing of a log whose segments have so many bytes. Of a list that is damaged: a place in segment 0, which there never is."""
    try:
        data = read_beside(disk, PATH)
        if data is None:
            return []
        told = msgspec.json.decode(without_sum(data, PATH), type=SegmentList)
    except (Corrupt, msgspec.MsgspecError):
        return [LogPosition(0, 0, 0)]
    sealed_since = range(told.active, max(sizes)) if told.active else ()
    least = dict.fromkeys([*told.segments, *sealed_since], 1)
    least.update(zip(told.segments, told.sizes, strict=False))
    found = ((number, sizes.get(number, 0), size) for number, size in sorted(least.items()))
    return [LogPosition(number, has, size - has) for number, has, size in found if has < size]
