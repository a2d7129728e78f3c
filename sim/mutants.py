"""Mutants: rules disabled on purpose, to prove that the checkers detect it. Pure.

Each name is checked in one place in the code under test or in the simulated hardware. Only the
simulator can enable a mutant.
"""

from __future__ import annotations

MUTANTS = {
    "write-quorum-1": "a mutation is acknowledged after one replica stored it",
    "skip-sync": "fdatasync does nothing",
    "accept-below-promise": "an acceptor forgets what it has promised",
    "series-over-held": "a series of names is promised although some of them are held",
    "series-not-kept": "what was promised for a series does not stand in the way of others",
    "no-lineage": "a retry does not look for its own earlier effect",
    "unconfirmed-refusal": "a failed condition is answered from an unconfirmed record",
    "hand-off-votes": "a stand-in counts as one of an index range's replicas",
    "digest-ignores-versions": "the digest of a range depends on its names only",
    "no-catch-up": (
        "the new replicas stand alone before joiners have learned what the old ones hold"
    ),
    "tombstone-early": "tombstones go when a majority of the replicas hold them",
    "no-doubt": "a device that may have forgotten records takes part in decisions",
    "damage-is-torn": "recovery cuts a log at the first record that cannot be read",
    "cache-is-evidence": "what a failed write left in memory counts as written",
    "versions-unfenced": (
        "a container begins to keep versions without a word to who remembers that it did not"
    ),
    "locks-by-own-clock": "a retention ends when the clock of one proxy says so",
    "index-trusted": "an index is trusted whatever has happened to its disk",
}

# Random histories rarely or never expose these mutants. They are tested with fixed schedules in
# tests/sim/test_ring_change.py and test_exactly_once.py.
SCHEDULED = {
    "no-joint-majority": "only the old replicas form the quorum while a range moves",
    "sweep-without-grace": "the sweep deletes unreferenced blobs regardless of age",
    "no-write-back": "a read returns a value without confirming it",
    "names-untold": "a second record references blobs without updating the first record",
    "request-repeated": "a repeated or late completion creates the object again",
    "overwrite-untold": "a blind write records neither its writer nor the record it supersedes",
}
