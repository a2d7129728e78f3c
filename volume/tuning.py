"""Sizes and limits of the volume engine. Pure.

Tests and the crash harness reduce them.
"""

from __future__ import annotations

from typing import NamedTuple

from volume.format.block_address import DATA_BLOCKS_MAX
from volume.format.extent_map import LEAF_BLOCKS

MIB = 1 << 20


class Tuning(NamedTuple):
    """Tuning parameters of the volume engine, with sizes in 4 KiB blocks unless named otherwise."""

    batch_blocks: int = DATA_BLOCKS_MAX
    window: int = 8  # Entries in flight. It also bounds the search beyond the end of the log.
    leaf_blocks: int = LEAF_BLOCKS
    idle_s: float = 1.0  # Buffered writes are logged after this delay even without a flush.
    flush_timeout_s: float = 60.0
    checkpoint_entries: int = 512
    checkpoint_blocks: int = 16 * 1024  # 64 MiB of log
    delta_bytes: int = 256 * 1024  # Size at which a new delta is started.
    # Runs after which a base is written. A very large map waits longer.
    delta_runs: int = 64 * 1024
    parts_max: int = 24
    # The collector runs when the live fraction of the log falls below this.
    full_ratio: float = 0.78
    collect_min_blocks: int = 8 * DATA_BLOCKS_MAX  # Minimum garbage worth collecting.
    collect_overhead: int = 1  # Fixed cost of an object, in blocks.
    small_blocks: int = 16  # An object with at most this many blocks is small.
    # Small objects that trigger a merge. It is less than `pieces_max`.
    small_count: int = 1536
    small_quiet: int = 192  # Small objects that trigger a merge while the volume is idle.
    small_dead: int = 8192  # Dead single-block objects that may wait for an idle period.
    check_every: int = 64  # Entries between checks for collectable garbage.
    replay_ahead: int = 32
    cache_bytes: int = 32 * MIB
    pieces_max: int = 2048  # Objects with a cached manifest.
    ahead_bytes: int = 4 * MIB
    view_lease_s: int = 24 * 3600
    kept_checkpoints: int = 32
    rows_kept: int = 16  # Branch rows in the state above which empty branches are removed.
    remove_concurrency: int = 16


DEFAULT_TUNING = Tuning()
