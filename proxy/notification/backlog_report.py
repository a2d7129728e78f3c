"""The metrics of undelivered bucket events. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from core.observability.metric_catalog import BUCKET_EVENTS_DELAY, BUCKET_EVENTS_WAITING, Sample
from store.changes.backlog import REPLICATION, SCAN, BacklogStatus


def backlog_samples(
    statuses: Sequence[BacklogStatus], unforwarded_us: Sequence[int], now_us: int
) -> list[Sample]:
    """Return the number of waiting events, and the age of the oldest one in seconds.

    `unforwarded_us` has the times of events that are not in a backlog yet.
    """
    statuses = [status for status in statuses if status.address.consumer not in {REPLICATION, SCAN}]
    oldest_us = min([now_us, *unforwarded_us, *(status.oldest_us for status in statuses)])
    return [
        BUCKET_EVENTS_WAITING.sample(sum(status.count for status in statuses)),
        BUCKET_EVENTS_DELAY.sample((now_us - oldest_us) / 1e6),
    ]
