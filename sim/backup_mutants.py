"""Mutants of backups. docs/internals/backup.md gives the rule that each one breaks."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Any

from objectd.index.snapshot import Snapshot
from objectd.maintenance import compact
from objectd.rpc import blobs
from objectd.rpc.snapshot import SnapshotCalls
from sim.injection import Patch, Patches, skip
from store.backup import prune
from store.backup.packs import Packs
from store.backup.repository import Repository
from store.backup.snapshot import RingSnapshot

Original = Callable[..., Any]


def _resume_at_once(original: Original, calls: SnapshotCalls, *arguments: Any) -> None:
    original(calls, *arguments)
    calls._resume(arguments[-1].device)


async def _database_afterwards(original: Original, snapshot: RingSnapshot, begin: Any) -> None:
    await original(snapshot, lambda: asyncio.sleep(0))
    await begin()


def _drop_at_once(original: Original, device: Any, *arguments: Any) -> None:
    snapshot, device.snapshot = device.snapshot, None
    original(device, *arguments)
    device.snapshot = snapshot


def _endless_lease(_original: Original, calls: SnapshotCalls, number: int) -> None:
    calls._deadlines_s[number] = math.inf


def _first_replica(_original: Original, snapshot: RingSnapshot, range_id: bytes) -> Any:
    return dict(list(snapshot._replicas(range_id).items())[:1])


_ALWAYS_PAUSED = Patch(SnapshotCalls, "_is_paused", lambda *_: True)
PATCHES: Patches = {
    "backup-unpaused": [Patch(SnapshotCalls, "_pause", _resume_at_once), _ALWAYS_PAUSED],
    "backup-expired-pause": [_ALWAYS_PAUSED],
    "backup-late-database": [Patch(RingSnapshot, "_take", _database_afterwards)],
    "backup-one-replica": [Patch(RingSnapshot, "_quorum", _first_replica)],
    "backup-partial-ring": [Patch(RingSnapshot, "_covers_ring", lambda *_: True)],
    "backup-rows-replaced": [Patch(Snapshot, "preserve", lambda *_: None)],
    "backup-blobs-dropped": [Patch(blobs, "_drop", _drop_at_once)],
    "backup-log-compacted": [Patch(compact, "_wait_for_snapshot", skip)],
    "backup-endless-lease": [Patch(SnapshotCalls, "_renew", _endless_lease)],
    "backup-assumed-loss": [Patch(RingSnapshot, "require_all_devices", skip)],
    "backup-claim-unchecked": [Patch(Repository, "check_claim", skip)],
    "backup-retired-unmarked": [Patch(Packs, "retire", skip)],
    "backup-packs-unchecked": [Patch(Packs, "check_present", skip)],
    "backup-copy-unverified": [Patch(prune, "_retire_damaged_copies", skip)],
    "backup-trusts-lost-pack": [Patch(Packs, "_forget_complete", lambda *_: None)],
}
