"""Comparison of an index range's replicas with each other and their statistics. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from cli.fsck.findings import Finding
from core.ballot import ZERO
from objectd import wire
from objectd.index import rows
from store.majority import Majority

NAMES_SHOWN = 3


class ReplicaListing(NamedTuple):
    """One replica's listing of a range of records, such as the objects of a bucket.

    `ballots` maps each record's name to its version (Paxos ballot). `live` and `digest` are
    computed from the listing, for comparison with the `stats` that the replica reports.
    """

    ballots: dict[str, bytes]
    live: int
    digest: bytes
    stats: wire.RangeStats


def summarize_listing(listed: Sequence[wire.Row[object]], stats: wire.RangeStats) -> ReplicaListing:
    """Summarize the records that one replica listed, for comparison with other replicas.

    The summary has each record's version (Paxos ballot), the number of records that are not
    deleted, a digest of all records, and the replica's own `stats`.
    """
    digest = rows.xor_digests(
        bytes(16),
        *(
            rows.register_digest(
                row.name.encode(), row.ballot, damaged=bool(row.flags & wire.DAMAGED)
            )
            for row in listed
        ),
    )
    live = sum(bool(row.flags & wire.LIVE) for row in listed)
    return ReplicaListing({row.name: row.ballot for row in listed}, live, digest, stats)


def check_statistics(device: str, range_id: bytes, listing: ReplicaListing) -> list[Finding]:
    """Return a finding if a replica's statistics disagree with its listing."""
    reported = (listing.stats.stored_count, listing.stats.count, listing.stats.digest)
    if reported == (len(listing.ballots), listing.live, listing.digest):
        return []
    return [
        Finding(
            "count",
            (
                f"{device}: statistics of range {range_id.hex()} report {reported[0]} "
                f"registers, {reported[1]} live; the actual counts are "
                f"{len(listing.ballots)}, {listing.live}"
            ),
        )
    ]


def disputed_names(replicas: Mapping[int, ReplicaListing], total: int) -> list[str]:
    """Return the sorted names of the records whose version (ballot) differs between replicas.

    `total` is the number of replicas that the range should have. If `replicas` holds fewer
    listings, every listed name is returned.
    """
    if len({listing.digest for listing in replicas.values()}) == 1 and len(replicas) == total:
        return []
    all_names = {name for listing in replicas.values() for name in listing.ballots}
    return sorted(
        name
        for name in all_names
        if len(replicas) < total
        or len({replica.ballots.get(name) for replica in replicas.values()}) > 1
    )


def find_lagging_replicas(
    range_id: bytes,
    ballots: Mapping[str, Mapping[int, bytes]],
    names: Mapping[int, str],
    majority: Majority,
) -> list[Finding]:
    """Return findings for records whose newest version is missing from some replicas.

    `ballots` maps each record's name to its version (Paxos ballot) at each replica position.
    `names` maps replica positions to device names.
    """
    findings: list[Finding] = []
    lacking: dict[int, list[str]] = {}
    for name, replica_ballots in ballots.items():
        best = max(replica_ballots.values(), default=ZERO)
        holders = [position for position, ballot in replica_ballots.items() if ballot == best]
        if best == ZERO or len(holders) == majority.total:
            continue
        if not majority.is_met_by(holders):
            where = ", ".join(names[p] for p in holders)
            text = f"{name!r} in range {range_id.hex()}: only on {where}"
            findings.append(Finding("minority", text))
            continue
        for position in replica_ballots.keys() - set(holders):
            lacking.setdefault(position, []).append(name)
    for position, missing in lacking.items():
        examples = ", ".join(repr(name) for name in sorted(missing)[:NAMES_SHOWN])
        text = f"{names[position]} lacks {len(missing)} of range {range_id.hex()}: {examples}"
        findings.append(Finding("behind", text))
    return findings
