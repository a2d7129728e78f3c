"""The size of a volume's history, and the choice of the checkpoints that cover it. Pure.

The history consists of the log objects that died after the oldest checkpoint. Dropping that
checkpoint shortens the history and never affects the current contents or a pin.
"""

from __future__ import annotations

from collections.abc import Container, Sequence

from volume.contract import BLOCK_BYTES
from volume.format.space_accounting import Ledger
from volume.format.state import Checkpoint


def within_limit(
    checkpoints: Sequence[Checkpoint], ledger: Ledger, limit_bytes: int | None
) -> tuple[tuple[Checkpoint, ...], int]:
    """Return the newest checkpoints whose history fits a limit, and the size of that history."""
    if len(checkpoints) == 1:
        return tuple(checkpoints), 0
    dead = ledger.dead_blocks_until([checkpoint.position for checkpoint in checkpoints])
    sizes = [(dead[-1] - blocks) * BLOCK_BYTES for blocks in dead]
    first = next(i for i, size in enumerate(sizes) if limit_bytes is None or size <= limit_bytes)
    return tuple(checkpoints[first:]), sizes[first]


def thinned(
    checkpoints: Sequence[Checkpoint], count_max: int, required: Container[int]
) -> list[Checkpoint]:
    """Drop inner checkpoints beyond `count_max`, except those at the `required` positions.

    The remaining ones are about evenly spaced, so that the history shrinks in small steps.
    """
    remaining = list(checkpoints)
    while len(remaining) > count_max:
        gaps = [
            (remaining[i + 1].position - remaining[i - 1].position, i)
            for i in range(1, len(remaining) - 1)
            if remaining[i].position not in required
        ]
        if not gaps:
            break
        del remaining[min(gaps)[1]]
    return remaining
