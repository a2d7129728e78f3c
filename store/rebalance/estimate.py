"""Estimate of the remaining time of a ring change, based on progress so far. Pure.

Each epoch has two phases. In the first, index ranges catch up and the ring propagates, which takes
time per moving replica regardless of its size. In the second, pieces move.

Remaining bytes are divided by the rate observed during second phases. Each replica of a future
epoch adds the average first-phase time per replica.
"""

from __future__ import annotations


class Estimate:
    """Estimator fed with repeated samples. Times are seconds on any single clock."""

    def __init__(self) -> None:
        self._last_s: float | None = None
        self._epoch = 0  # The last stable epoch, or the one that a joint epoch leads to.
        self._remaining_bytes = 0  # Bytes remaining when pieces could last move.
        self._moving = False  # Whether this epoch's pieces have started to move.
        self._moving_s = 0.0
        self._moved_bytes = 0
        # Total time of all first phases, and the number of replicas they covered.
        self._catch_up_s = 0.0
        self._catch_up_parts = 0
        self._epoch_catch_up_s = 0.0
        self._epoch_parts = 0

    def add_sample(
        self, now_s: float, *, epoch: int, joint: bool, left_bytes: int, parts: int
    ) -> None:
        """Record a sample of the remaining work.

        `left_bytes` covers this epoch and all later ones, and `parts` counts this epoch's replicas.
        Amounts sampled in a joint epoch are ignored, because nothing moves then and new devices may
        not respond yet.
        """
        elapsed_s = 0.0 if self._last_s is None else now_s - self._last_s
        self._last_s = now_s
        if epoch + joint != self._epoch:
            self._epoch = epoch + joint
            self._moving = False
            self._epoch_catch_up_s, self._epoch_parts = 0.0, 0
        if not self._epoch_parts and not joint:
            self._count_parts(parts)
        if joint or not self._remaining_bytes:
            self._add_catch_up_time(elapsed_s)
            self._remaining_bytes = self._remaining_bytes if joint else left_bytes
            return
        moved = self._remaining_bytes - left_bytes
        self._moving = self._moving or moved > 0
        if self._moving:
            self._moving_s += elapsed_s
            self._moved_bytes += max(0, moved)
        else:
            self._add_catch_up_time(elapsed_s)
        self._remaining_bytes = left_bytes

    def _count_parts(self, parts: int) -> None:
        self._epoch_parts = max(1, parts)
        self._catch_up_parts += self._epoch_parts

    def _add_catch_up_time(self, elapsed_s: float) -> None:
        self._catch_up_s += elapsed_s
        self._epoch_catch_up_s += elapsed_s

    @property
    def rate_bytes_s(self) -> float:
        """Transfer rate in bytes per second, counting only time spent moving pieces."""
        return self._moved_bytes / self._moving_s if self._moving_s > 0 else 0.0

    def remaining_s(self, later_parts: int) -> float | None:
        """Return the estimated seconds remaining, or None if nothing has moved yet.

        `later_parts` is the number of replicas that move in future epochs.
        """
        if not self.rate_bytes_s:
            return None
        per_part_s = self._catch_up_s / max(1, self._catch_up_parts)
        return self._remaining_bytes / self.rate_bytes_s + later_parts * per_part_s
