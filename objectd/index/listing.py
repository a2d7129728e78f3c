"""Listing pages of a range, with prefix, delimiter, markers, direction and limit. Pure.

The cost is proportional to the rows returned, not to the names skipped, because the scan seeks past
each common prefix. The usual page, with no delimiter and no truncated keys, is a single loop. A
page is truncated before it outgrows a frame.

The first scan skips tombstones and hidden rows one at a time, so it can run in steps, with other
work in between. Later scans seek past the gaps that it recorded (`objectd.index.listing_gaps`).
"""

from __future__ import annotations

from collections.abc import Iterator

from core.errors import Corrupt
from core.limits import FRAME_BYTES_MAX, MIB
from objectd import wire
from objectd.index import rows
from objectd.index.interface import BAD_ROW, Index
from objectd.index.listing_gaps import ListingGaps
from objectd.wire import NAME_BYTES_MAX, SUMMARY_BYTES_MAX, digest_of

MAX_KEY = b"\xff" * 8  # Sorts above every UTF-8 name and every truncated key that can follow.
MORE, DONE = b"+", b"."
# Combined with the device ID, this makes the page's digest differ from that of every other replica.
DAMAGED_SALT = b"damaged here"
PAGE_BYTES_MAX = 8 * MIB  # Total size of names and summaries.
ROW_BYTES = 40  # Maximum overhead of a row beyond its name and summary.
SKIPS_MAX = 5_000  # Tombstones skipped per step.
GAP_ROWS = 16  # Consecutive skipped rows after which a scan records and looks up a gap.

assert PAGE_BYTES_MAX + 2 * NAME_BYTES_MAX + SUMMARY_BYTES_MAX + ROW_BYTES < FRAME_BYTES_MAX

# Name, packed register row, and the witness of a common prefix.
NameRow = tuple[bytes, bytes, bytes]


def list_page(
    index: Index, call: wire.ListCall, *, device: int = 0, bytes_max: int = PAGE_BYTES_MAX
) -> bytes:
    """Return the encoded `wire.Page` for a ListCall. With `digest_only`, it has no rows."""
    pager = Pager(call, device=device, bytes_max=bytes_max)
    while True:
        page = pager.step(index)
        if page is not None:
            return page


class Pager:
    """Incremental builder of one page.

    The index may change between steps, as it may between pages.

    A row whose record is damaged on this device has no summary. Its state must be fetched from
    another replica, even if a majority has lost it.
    """

    def __init__(
        self,
        call: wire.ListCall,
        *,
        device: int = 0,
        bytes_max: int = PAGE_BYTES_MAX,
        gaps: ListingGaps | None = None,
    ) -> None:
        self._gaps = gaps or ListingGaps()
        self._skips_left = 0
        self._damaged = DAMAGED_SALT + device.to_bytes(8, "big")
        self._call = call
        self._bytes_max = bytes_max
        self._low, self._high = _bounds(call)
        self._page: list[bytes] = []
        self._digest_parts: list[bytes] = []
        self._size = 0

    def step(self, index: Index, skips_max: int = SKIPS_MAX) -> bytes | None:
        """Return the encoded page, or None to pause after skipping `skips_max` tombstones."""
        call, page, digest_parts = self._call, self._page, self._digest_parts
        digest_only, limit, bytes_max = call.digest_only, call.limit, self._bytes_max
        size = self._size
        truncated = False
        self._skips_left = skips_max
        walk = self._scan_delimited if call.delimiter else self._scan_flat
        for name, value, witness in walk(index, self._low, self._high):
            if not value:
                if not name and call.reverse:
                    continue  # No name precedes the empty name.
                self._resume_after(name)
                self._size = size
                return None
            if len(digest_parts) >= limit or size > bytes_max:
                truncated = True
                break
            if not rows.checksum_matches(value):
                raise Corrupt(BAD_ROW, "an index row failed verification")
            ballot, flags = value[:16], value[16]
            summary = b"" if witness else rows.peek_summary(value)
            size += len(name) + len(witness) + len(summary) + ROW_BYTES
            digest_parts.append(name + ballot + witness)
            row_flags = flags & (wire.LIVE | wire.HIDDEN)
            if flags & rows.DAMAGED:
                digest_parts[-1] += self._damaged
                row_flags |= wire.DAMAGED
            if not digest_only:
                page.append(wire.encode_row(name, ballot, row_flags, summary, witness))
        digest_parts.append(MORE if truncated else DONE)
        return wire.encode_page(page, truncated=truncated, digest=digest_of(b"".join(digest_parts)))

    def _resume_after(self, name: bytes) -> None:
        if self._call.reverse:
            self._high = name
        else:
            self._low = name + b"\0"

    def _scan_flat(self, index: Index, low: bytes, high: bytes) -> Iterator[NameRow]:
        """Yield every visible name in order. An empty value signals a pause."""
        call = self._call
        base, reverse = rows.REGISTER_TABLE + call.range_id, call.reverse
        flag_mask, include_tombstones = call.visible_flags, call.dead
        high = high or MAX_KEY
        while low < high:
            visible, skipped = None, 0
            for name, value in _scan_in_name_order(index, base, low, high, reverse=reverse):
                if include_tombstones or value[16] & flag_mask:
                    visible, skipped = name, 0
                    yield name, value, b""
                    continue
                skipped += 1
                self._skips_left -= 1
                if skipped % GAP_ROWS and self._skips_left:
                    continue
                if reverse:
                    gap = name, high if visible is None else visible
                else:
                    gap = low if visible is None else visible + b"\0", name + b"\0"
                known_low, known_high = self._gaps.add(call.range_id, flag_mask, gap)
                if not self._skips_left:
                    yield name, b"", b""
                if reverse and known_low < gap[0]:
                    high = known_low
                    break
                if not reverse and known_high > gap[1]:
                    low = known_high
                    break
            else:
                return

    def _scan_delimited(self, index: Index, low: bytes, high: bytes) -> Iterator[NameRow]:
        """Yield names and common prefixes in order.

        An empty value signals a pause.

        Each common prefix has a witness, the first live name under it. A prefix is listed if a name
        under it lies beyond the marker. It is skipped if it equals the marker, because the previous
        page ended with it.
        """
        call = self._call
        prefix, delimiter = call.prefix, call.delimiter
        while True:
            for name, value, _ in self._scan_flat(index, low, high):
                cut = name.find(delimiter, len(prefix)) if value else -1
                if cut < 0:
                    yield name, value, b""
                    continue
                common_prefix = name[: cut + len(delimiter)]
                if call.reverse or common_prefix != call.marker:
                    yield common_prefix, value, name
                if call.reverse:
                    high = common_prefix
                else:
                    low = _after_prefix(common_prefix)
                break
            else:
                return


def _bounds(call: wire.ListCall) -> tuple[bytes, bytes]:
    """Return the name bounds, low <= name < high. An empty `high` means unbounded."""
    low, high = call.prefix, _after_prefix(call.prefix) if call.prefix else b""
    after, before = call.marker, call.end_marker
    if call.reverse:
        after, before = before, after
    if after and after + b"\0" > low:
        low = after + b"\0"
    if before and (not high or before < high):
        high = before
    return low, high


def _after_prefix(prefix: bytes) -> bytes:
    """Return the smallest byte string that sorts after every string starting with `prefix`.

    Return b"" if there is none, because `prefix` is empty or consists only of 0xFF bytes.
    """
    stripped = prefix.rstrip(b"\xff")
    if not stripped:
        return b""
    return stripped[:-1] + bytes((stripped[-1] + 1,))


def _scan_in_name_order(
    index: Index, base: bytes, low: bytes, high: bytes, *, reverse: bool
) -> Iterator[tuple[bytes, bytes]]:
    """Yield (full name, value) for low <= name < high, in order of the full names."""
    skip, cut_at = len(base), rows.NAME_TRUNCATE_BYTES
    start = base + low[:cut_at]
    end = base + (high[:cut_at] + MAX_KEY * 3 if len(high) > cut_at else high or MAX_KEY)
    uncut_bytes = skip + cut_at
    # In this case the scan's bounds are exact.
    exact = len(low) <= cut_at and len(high) <= cut_at
    group: list[tuple[bytes, bytes]] = []
    for key, value in index.scan(start, end, reverse=reverse):
        if len(key) < uncut_bytes and exact and not group:
            yield key[skip:], value
            continue
        name = rows.peek_name(value) if len(key) > uncut_bytes else key[skip:]
        # Names with the same truncated key are stored in hash order, so collect and sort them.
        if group and group[0][0][:cut_at] != name[:cut_at]:
            yield from _in_bounds(group, low, high, reverse=reverse)
            group = []
        group.append((name, value))
    yield from _in_bounds(group, low, high, reverse=reverse)


def _in_bounds(
    group: list[tuple[bytes, bytes]], low: bytes, high: bytes, *, reverse: bool
) -> Iterator[tuple[bytes, bytes]]:
    for name, value in sorted(group, reverse=reverse):
        if name >= low and (not high or name < high):
            yield name, value
