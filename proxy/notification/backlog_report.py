"""The metrics of undelivered bucket events. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from core.observability.metric_catalog import BUCKET_EVENTS_DELAY, BUCKET_EVENTS_WAITING, Sample
from store.changes.backlog import BacklogStatus


def backlog_samples(statuses: Sequence[BacklogStatus], now_us: int) -> list[Sample]:
    """Return the number of waiting events, and the age of the oldest one in seconds."""
    oldest_us = min((status.oldest_us for status in statuses), default=now_us)
    return [
        BUCKET_EVENTS_WAITING.sample(sum(status.count for status in statuses)),
        BUCKET_EVENTS_DELAY.sample(max(0, now_us - oldest_us) / 1e6),
    ]
