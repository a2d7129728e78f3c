"""Comparison of an index range's replicas with each other and their statistics. Pure."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from core.ballot import ZERO
from objectd import wire
from objectd.index import rows
from ringstack.fsck.findings import Finding
from store.majority import Majority

NAMES_SHOWN = 3


class ReplicaSummary(NamedTuple):
    """The counts and the digest of the records that one replica of a range has listed.

    `stored` includes tombstones, and `live` does not.
    """

    stored: int = 0
    live: int = 0
    digest: bytes = bytes(16)

    def including(self, page: Sequence[wire.Row[object]]) -> ReplicaSummary:
        """Return the summary with one more page of rows."""
        digests = (
            rows.register_digest(
                row.name.encode(), row.ballot, damaged=bool(row.flags & wire.DAMAGED)
            )
            for row in page
        )
        live = sum(bool(row.flags & wire.LIVE) for row in page)
        return ReplicaSummary(
            self.stored + len(page), self.live + live, rows.xor_digests(self.digest, *digests)
        )


def check_statistics(
    device: str, range_id: bytes, summary: ReplicaSummary, stats: wire.RangeStats
) -> Finding | None:
    """Return a finding if a replica's statistics disagree with its listing."""
    if (stats.stored_count, stats.count, stats.digest) == summary:
        return None
    text = (
        f"{device}: statistics of range {range_id.hex()} report {stats.stored_count} registers, "
        f"{stats.count} live; the actual counts are {summary.stored}, {summary.live}"
    )
    return Finding("count", text)


def disputed_names(pages: Sequence[wire.Page[object]], total: int) -> tuple[list[str], str | None]:
    """Compare the pages that the replicas of a range have listed after the same marker.

    `total` is the number of replicas that the range should have. With fewer pages, every name is
    disputed.

    Returns:
        The sorted names whose version (ballot) differs between replicas, and the marker for the
        next pages or None at the end of the range.
    """
    end = min((page.rows[-1].name for page in pages if page.truncated), default=None)
    ballots: dict[str, list[bytes]] = defaultdict(list)
    for page in pages:
        for row in page.rows:
            if end is None or row.name <= end:
                ballots[row.name].append(row.ballot)
    names = [name for name, seen in ballots.items() if seen.count(seen[0]) < total]
    return sorted(names), end


class LagTally:
    """Tally of the records of a range whose newest version is missing from some replicas.

    `devices` holds the device name at each replica position.
    """

    def __init__(self, range_id: bytes, devices: Sequence[str], majority: Majority) -> None:
        self._range_id = range_id
        self._devices = devices
        self._majority = majority
        self._lacking: Counter[int] = Counter()
        self._examples: dict[int, list[str]] = defaultdict(list)

    def add(self, name: str, ballots: Mapping[int, bytes]) -> Finding | None:
        """Add a record with its version (ballot) at each replica position.

        Return a finding if no majority holds the newest version.
        """
        best = max(ballots.values(), default=ZERO)
        holders = [position for position, ballot in ballots.items() if ballot == best]
        if best == ZERO:
            return None
        if not self._majority.is_met_by(holders):
            where = ", ".join(self._devices[position] for position in holders)
            return Finding("minority", f"{name!r} in range {self._range_id.hex()}: only on {where}")
        for position in ballots.keys() - set(holders):
            self._lacking[position] += 1
            if len(self._examples[position]) < NAMES_SHOWN:
                self._examples[position].append(name)
        return None

    def lagging_replicas(self) -> list[Finding]:
        """Return a finding for each replica that lacks versions that a majority holds."""
        return [
            Finding(
                "behind",
                f"{self._devices[position]} lacks {count} of range {self._range_id.hex()}: "
                + ", ".join(map(repr, self._examples[position])),
            )
            for position, count in self._lacking.items()
        ]
