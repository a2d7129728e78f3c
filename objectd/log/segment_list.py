"""The segment list file, used to detect lost segments.

Compaction may remove any segment, so only a list can reveal that one was lost. A repaired file
system may lack files or their ends, and that loss must not go unnoticed. If the list is wrong, the
device resynchronises its registers, which costs only time.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from core.checksummed_json import with_sum, without_sum
from core.decoding import DECODE_ERRORS
from core.env import Disk
from core.errors import Corrupt
from core.reserved_space import NO_ROOM
from objectd.log.record import LogPosition
from objectd.log.segment_scanner import read_sidecar

PATH = "log/segments"


class SegmentList(msgspec.Struct, frozen=True):
    """The segments that must exist.

    `sizes` holds the minimum size in bytes of each entry in `segments`. `active` is the segment
    that was being written; neither it nor any later segment has been removed. Earlier releases
    write neither field.
    """

    segments: Sequence[int]
    sizes: Sequence[int] = ()
    active: int = 0


def write_list(disk: Disk, sizes: Mapping[int, int], active: int) -> bool:
    """Record the segments that must exist from now on.

    Returns:
        False if the disk is full, in which case the list is unchanged.

    Raises:
        OSError: The write failed for another reason.
    """
    nonempty_segments = [
        number for number, size in sizes.items() if size
    ]  # The directory entry of an empty segment is not durable.
    segment_list = SegmentList(
        nonempty_segments, [sizes[number] for number in nonempty_segments], active
    )
    try:
        disk.write_file(PATH, with_sum(msgspec.json.encode(segment_list)))
    except OSError as error:
        if error.errno not in NO_ROOM:
            raise
        return False
    return True


def missing_regions(disk: Disk, sizes: Mapping[int, int]) -> list[LogPosition]:
    """Return the log regions that the segment list requires but that are missing on disk.

    `sizes` holds the actual size of each segment. If the list itself is damaged, any region could
    be missing. The result is then a placeholder position in segment 0, which never exists.
    """
    try:
        data = read_sidecar(disk, PATH)
        if data is None:
            return []
        segment_list = msgspec.json.decode(without_sum(data, PATH), type=SegmentList)
    except (Corrupt, *DECODE_ERRORS):
        return [LogPosition(0, 0, 0)]
    sealed_since = range(segment_list.active, max(sizes)) if segment_list.active else ()
    minimum_sizes = dict.fromkeys([*segment_list.segments, *sealed_since], 1)
    minimum_sizes.update(zip(segment_list.segments, segment_list.sizes, strict=False))
    size_checks = (
        (number, sizes.get(number, 0), size) for number, size in sorted(minimum_sizes.items())
    )
    return [
        LogPosition(number, actual, size - actual)
        for number, actual, size in size_checks
        if actual < size
    ]
