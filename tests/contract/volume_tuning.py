"""Volume engine settings that make small volumes use every code path."""

from __future__ import annotations

from volume.tuning import Tuning

SMALL_TUNING = Tuning(
    batch_blocks=16,
    leaf_blocks=64,
    idle_s=0.01,
    checkpoint_entries=6,
    checkpoint_blocks=40,
    delta_runs=40,
    delta_bytes=200,
    collect_min_blocks=16,
    small_blocks=2,
    small_count=12,
    small_quiet=6,
    small_dead=4,
    check_every=1,
    replay_ahead=4,
    cache_bytes=256 * 1024,
    pieces_max=8,
)
