"""Mutants: rules disabled on purpose, to prove that the checkers detect it. Pure.

`sim.mutant_patches` implements the mutants of the store client. `sim.storage` and
`sim.mutant_classes` implement those of devices and disks.
"""

from __future__ import annotations

MUTANTS = {
    "write-quorum-1": "a mutation is acknowledged after one replica stored it",
    "skip-sync": "fdatasync does nothing",
    "accept-below-promise": "an acceptor accepts ballots below its promise",
    "series-over-held": "a series of names is promised although some are already stored",
    "series-not-kept": "an acceptor ignores its promises for a series of names",
    "no-lineage": "a retry does not check whether its earlier attempt took effect",
    "unconfirmed-refusal": "a condition failure is reported from an unconfirmed record",
    "hand-off-votes": "a handoff device votes as an index replica",
    "digest-ignores-versions": "the digest of a range covers only names, not versions",
    "no-catch-up": (
        "a ring change completes before the new replicas have caught up with the old replicas"
    ),
    "tombstone-early": "tombstones are reclaimed when only a majority of the replicas hold them",
    "no-doubt": "a device that may have lost records votes in quorums",
    "damage-is-torn": "recovery truncates a log at the first unreadable record",
    "cache-is-evidence": "data that a failed write left in the page cache is treated as durable",
    "versions-unfenced": (
        "versioning is enabled without fencing proxies that cached the old setting"
    ),
    "locks-by-own-clock": "retention expiry is checked against a single proxy's clock",
    "index-trusted": "an index is trusted instead of rebuilt after a crash or power loss",
    "split-no-final-copy": "a split publishes its children without the writes made during the copy",
    "repair-change-unrecorded": "a device does not record which partitions have changed",
    "repair-forgets-unfinished": "a partition whose repair failed is not compared again",
    "repair-trusts-old-cursor": "a device that cannot serve a cursor reports no changes",
}

# Random histories rarely or never expose these mutants. They are tested with fixed schedules in
# tests/sim/test_ring_change.py, test_exactly_once.py, test_split.py, test_merge.py and
# test_version_pages.py.
SCHEDULED = {
    "no-joint-majority": "only the old replicas form the quorum while a range moves",
    "sweep-without-grace": "the sweep deletes unreferenced blobs regardless of age",
    "no-write-back": "a read returns a value without confirming it",
    "names-untold": "a second record references blobs without updating the first record",
    "request-repeated": "a repeated or late completion creates the object again",
    "page-unfenced": "an unreferenced version page is deleted while its writer may still commit",
    "page-owns-blobs": "deleting an unreferenced version page also deletes the blobs that it lists",
    "page-outcome-assumed": "new version pages are deleted although an earlier attempt took effect",
    "overwrite-untold": "a blind write records neither its writer nor the record it supersedes",
    "split-ignores-cancel": "a split is published although it has been cancelled",
    "split-unfenced": "the final copy of a split does not fence the parent",
    "split-from-one-replica": "a split copies the rows of one replica instead of a majority",
    "split-keeps-vanished": "a child keeps a name whose tombstone the parent has reclaimed",
    "split-no-lineage": "a split copies records without their lineage",
    "split-no-floor": "a child does not inherit the tombstone floor of its parent",
    "split-ballot-order": "request IDs of a parent and a child are compared as ballots",
    "split-ignores-sweep": "a copy is stored although it was read before a sweep began",
    "split-retired-early": "children are retired while their split can still be published",
    "split-expires-copies": "the expirer acts on an outdated copy instead of the current shard",
    "shards-unfenced": "a change of versioning or a deletion fences only the first shard",
    "merge-fences-one-parent": "the final copy of a merge fences only the first parent",
    "merge-not-adjacent": "a merge starts although another one has replaced some of its parents",
    "merge-one-floor": "a merged shard inherits the tombstone floor of only its first parent",
    "merge-forgets-inherited-floor": "a merged shard lacks the floors that its parents inherited",
    "merge-purges-without-floor": "a merge omits tombstones without raising the tombstone floor",
    "merge-purges-markers": "a merge omits the keys whose newest version is a delete marker",
    "merge-purges-new-tombstones": "a merge also omits the tombstones of its own stage",
    "merge-shares-stage": "a merge runs at the stage of the tombstones that it omits",
    "merge-unsettled": "a merge fences its parents before the writes of the last stage finish",
    "listing-skips-fenced": "a listing skips an empty shard although that shard is fenced",
}

# Rules of local reads, each with a fixed schedule in tests/sim/test_cached_reads.py.
COUNTER_MUTANTS = {
    "accept-not-counted": "a device stores a register without raising its counter",
    "fence-not-counted": "a device stores a fence without raising the range's counter",
    "ring-not-counted": "a device keeps its counter table when it adopts a ring",
    "doubt-not-counted": "a device keeps its counter table when it may have lost records",
    "close-not-counted": "the counter table of a closed device stays valid",
    "table-outlives-process": "the counter table of a killed objectd stays valid",
    "minority-watched": "a record is cached although only a minority of its holders is local",
    "sampled-after-replies": "a record is cached with the counters at the end of its round",
    "confirmation-skipped": "a read trusts the nearest replica without asking another one",
    "confirmation-reused": "a read shares a confirmation that was requested before it began",
    "confirmation-unfenced": "a device confirms a record for an outdated stage or ring",
}

# Rules of the change record, each with a fixed schedule in tests/sim/test_changes.py.
CHANGE_MUTANTS = {
    "change-after-commit": "a change is stored after its write, in a second step",
    "change-not-recovered": "no process looks for the changes that a crashed writer has left",
    "change-not-kept": "a mutation without a change of its own drops the pending changes",
    "change-in-tombstone": "a deleted name is reclaimed although it has pending changes",
    "change-skips-older": "a process forwards its own change ahead of an older one",
    "change-clears-newer": "a process also removes the changes that it has not forwarded",
    "change-dies-with-bucket": "a container is deleted without forwarding its pending changes",
    "change-acknowledged-early": "a change leaves its backlog before the destination has it",
    "change-acknowledges-successor": "a late acknowledgement applies to a new backlog",
}
